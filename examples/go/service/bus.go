package main

import (
	"context"
	"crypto/rand"
	"log"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	pb "worker/holdfast/v1"
)

// Handler handles one record. If it returns an error, the group retries the record.
// The argument replay names the record's named replay, and is empty for a live record.
type Handler func(record *pb.Record, replay string) error

// Publish stores a record once, however often it is sent with the same id.
func (c *Connection) Publish(ctx context.Context, topic, id string, record *pb.Record) error {
	request := &pb.PublishRequest{Topic: topic, Records: []*pb.Record{record}, IdempotencyKeys: [][]byte{[]byte(id)}}
	_, err := call(ctx, c, pb.EventBusClient.Publish, request)
	return err
}

// Consume handles each key's records in order. When stop ends, it finishes the records that have begun.
func (c *Connection) Consume(stop context.Context, topic, group string, handle Handler) error {
	ctx := context.WithoutCancel(stop)
	definition := &pb.GroupDefinition{Topics: []string{topic}, Ordering: pb.Ordering_ORDERING_KEY}
	request := &pb.ReceiveRequest{Group: group, Definition: definition, MaxRecords: 16, WaitMs: 1000, TakesReplays: true}
	for stop.Err() == nil {
		request.RequestId = rand.Text() // A retry has the same id, so it gets the records of a lost response.
		response, err := call(ctx, c, pb.EventBusClient.Receive, request)
		if err != nil {
			return err
		}
		if response.Notice != nil || len(response.Settled.GetRefused()) > 0 {
			log.Println("the broker warns:", response.Notice, response.Settled)
		}
		// The next call carries the outcomes. It has no definition, so a deleted group stays deleted.
		request.Settle, request.Definition = c.handleAll(ctx, response, handle), nil
	}
	return c.settle(ctx, request.Settle)
}

type result struct {
	token string
	err   error
}

// handleAll runs the records at once, because their keys differ, and extends their leases meanwhile.
func (c *Connection) handleAll(ctx context.Context, response *pb.ReceiveResponse, handle Handler) *pb.SettleRequest {
	next, leases, results := &pb.SettleRequest{}, map[string]*pb.ExtendedRecord{}, make(chan result)
	for _, it := range response.Records {
		leases[it.Token] = &pb.ExtendedRecord{Token: it.Token, ByMs: uint64(response.AckTimeoutMs)}
		go func() { results <- result{it.Token, handle(it.Record, response.Replay)} }()
	}
	for ticks := time.Tick(time.Duration(response.AckTimeoutMs) * time.Millisecond / 3); len(leases) > 0; {
		select {
		case it := <-results:
			delete(leases, it.token)
			if it.err == nil {
				next.Acks = append(next.Acks, it.token)
			} else {
				next.Nacks = append(next.Nacks, &pb.FailedRecord{Token: it.token, Error: strings.ToValidUTF8(it.err.Error(), "?")})
			}
		case <-ticks: // The outcomes so far go along, so that they do not wait for the slowest record.
			next.Extensions = slices.Collect(maps.Values(leases))
			if err := c.settle(ctx, next); err != nil {
				log.Println("cannot extend the leases:", err)
			} else {
				next.Reset()
			}
		}
	}
	return &pb.SettleRequest{Acks: next.Acks, Nacks: next.Nacks}
}

func (c *Connection) settle(ctx context.Context, request *pb.SettleRequest) error {
	response, err := call(ctx, c, pb.EventBusClient.Settle, request)
	if len(response.GetRefused()) > 0 {
		log.Println("the broker warns:", response)
	}
	return err
}

// retriable is false only for an error that has Holdfast's ErrorInfo and no RetryInfo.
func retriable(err error) bool {
	fromBroker := false
	for _, detail := range status.Convert(err).Details() {
		switch it := detail.(type) {
		case *errdetails.RetryInfo:
			return true
		case *errdetails.ErrorInfo:
			fromBroker = fromBroker || it.Domain == "holdfast"
		}
	}
	return !fromBroker
}

type method[Q, R any] func(pb.EventBusClient, context.Context, Q, ...grpc.CallOption) (R, error)

// call makes up to 30 attempts. Each has a deadline and another channel, so a frozen broker costs 3 seconds.
func call[Q, R any](ctx context.Context, c *Connection, send method[Q, R], request Q) (response R, err error) {
	var channel *grpc.ClientConn
	for attempt := 1; ; attempt++ {
		if channel, err = c.Channel(channel); err != nil {
			return response, err
		}
		limited, cancel := context.WithTimeout(ctx, deadline)
		response, err = send(pb.NewEventBusClient(channel), limited, request)
		cancel()
		if err == nil || !retriable(err) || ctx.Err() != nil || attempt == 30 {
			return response, err
		}
		log.Println("retrying:", err)
		time.Sleep(time.Duration(attempt) * 100 * time.Millisecond)
	}
}
