package main

import (
	"context"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

// retries has gRPC repeat Receive and Settle for about 20 seconds, which outlasts a change of leader.
var retries = grpc.WithDefaultServiceConfig(`{"methodConfig": [{
	"name": [
		{"service": "holdfast.v1.EventBus", "method": "Receive"},
		{"service": "holdfast.v1.EventBus", "method": "Settle"}
	],
	"timeout": "90s",
	"retryPolicy": {
		"maxAttempts": 5, "initialBackoff": "0.5s", "backoffMultiplier": 3, "maxBackoff": "15s",
		"retryableStatusCodes": ["UNAVAILABLE", "ABORTED", "RESOURCE_EXHAUSTED", "DEADLINE_EXCEEDED", "CANCELLED", "UNKNOWN", "INTERNAL"]
	}
}]}`)

// keepalives end a connection to a frozen broker after 15 seconds. The program in service/ needs only 3.
var keepalives = grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second})

// brokers makes a resolver of addresses with commas between them. gRPC uses the first that answers.
func brokers(addresses string) grpc.DialOption {
	var state resolver.State
	for address := range strings.SplitSeq(addresses, ",") {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address, ServerName: address})
	}
	list := manual.NewBuilderWithScheme("brokers")
	list.InitialState(state)
	return grpc.WithResolvers(list)
}

// connect reaches brokers in plain text or, with HOLDFAST_CA and HOLDFAST_TOKEN_FILE, by TLS and with a token.
func connect(addresses string) (*grpc.ClientConn, error) {
	const target = "brokers:///"
	ca := os.Getenv("HOLDFAST_CA")
	if ca == "" {
		return grpc.NewClient(target, brokers(addresses), retries, keepalives, grpc.WithTransportCredentials(insecure.NewCredentials()))
	}
	tls, err := credentials.NewClientTLSFromFile(ca, "")
	if err != nil {
		return nil, err
	}
	token := tokenFile(os.Getenv("HOLDFAST_TOKEN_FILE"))
	return grpc.NewClient(
		target, brokers(addresses), retries, keepalives, grpc.WithTransportCredentials(tls), grpc.WithPerRPCCredentials(token),
	)
}

// tokenFile is read for each call, so that a token that is renewed in its file counts at once.
type tokenFile string

func (file tokenFile) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := os.ReadFile(string(file))
	return map[string]string{"authorization": "Bearer " + strings.TrimSpace(string(token))}, err
}

func (tokenFile) RequireTransportSecurity() bool { return true }
