package main

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// deadline limits each attempt of a call.
const deadline = 3 * time.Second

// Connection keeps a channel to one broker at a time. It is safe for concurrent use.
type Connection struct {
	options []grpc.DialOption

	mu        sync.Mutex
	addresses []string
	channel   *grpc.ClientConn
}

// Connect reads HOLDFAST_ENDPOINTS and, for TLS with a token, HOLDFAST_CA and HOLDFAST_TOKEN_FILE.
func Connect() (*Connection, error) {
	options := []grpc.DialOption{grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64 << 20))}
	transport := insecure.NewCredentials()
	if ca := os.Getenv("HOLDFAST_CA"); ca != "" {
		file := os.Getenv("HOLDFAST_TOKEN_FILE")
		if file == "" {
			return nil, errors.New("HOLDFAST_CA is set, so set HOLDFAST_TOKEN_FILE too")
		}
		var err error
		if transport, err = credentials.NewClientTLSFromFile(ca, ""); err != nil {
			return nil, err
		}
		options = append(options, grpc.WithPerRPCCredentials(tokenFile(file)))
	}
	options = append(options, grpc.WithTransportCredentials(transport))
	return &Connection{options: options, addresses: strings.Split(os.Getenv("HOLDFAST_ENDPOINTS"), ",")}, nil
}

// Channel returns the current channel. If that is the failed one, it opens a new one to the next address.
func (c *Connection) Channel(failed *grpc.ClientConn) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.channel != failed {
		return c.channel, nil
	}
	next, err := grpc.NewClient(strings.TrimSpace(c.addresses[0]), c.options...)
	if err != nil {
		return nil, err
	}
	if failed != nil {
		// Close cancels all calls on the channel, so wait until the other calls have ended.
		time.AfterFunc(deadline, func() { failed.Close() })
	}
	c.channel, c.addresses = next, append(c.addresses[1:], c.addresses[0])
	return next, nil
}

// tokenFile is read for each call, so that a renewed token takes effect at once.
type tokenFile string

func (file tokenFile) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := os.ReadFile(string(file))
	return map[string]string{"authorization": "Bearer " + strings.TrimSpace(string(token))}, err
}

func (tokenFile) RequireTransportSecurity() bool { return true }
