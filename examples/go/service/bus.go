package main

import (
	"context"
	"crypto/rand"
	"log"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "worker/holdfast/v1"
)

// Handler handles one record. If it returns an error, the group retries the record.
type Handler func(*pb.Record) error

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
	request := &pb.ReceiveRequest{Group: group, Definition: definition, MaxRecords: 16, WaitMs: 1000}
	for stop.Err() == nil {
		request.RequestId = rand.Text() // A retry has the same id, so it gets the records of a lost response.
		response, err := call(ctx, c, pb.EventBusClient.Receive, request)
		if err != nil {
			return err
		}
		if response.Notice != nil || len(response.Settled.GetRefused()) > 0 {
			log.Println("the broker warns:", response.Notice, response.Settled)
		}
		request.Settle = c.handleAll(ctx, response, handle) // The next call carries these outcomes.
	}
	return c.settle(ctx, request.Settle)
}

// handleAll runs the records at once, because their keys differ, and extends their leases meanwhile.
func (c *Connection) handleAll(ctx context.Context, response *pb.ReceiveResponse, handle Handler) *pb.SettleRequest {
	outcomes, leases, results := &pb.SettleRequest{}, &pb.SettleRequest{}, make(chan *pb.SettleRequest)
	for _, it := range response.Records {
		lease := &pb.ExtendedRecord{Token: it.Token, ByMs: uint64(response.AckTimeoutMs)}
		leases.Extensions = append(leases.Extensions, lease)
		go func() { results <- outcome(it.Token, handle(it.Record)) }()
	}
	ticks := time.Tick(time.Duration(response.AckTimeoutMs) * time.Millisecond / 3)
	for len(outcomes.Acks)+len(outcomes.Nacks) < len(response.Records) {
		select {
		case result := <-results:
			proto.Merge(outcomes, result)
		case <-ticks:
			if err := c.settle(ctx, leases); err != nil {
				log.Println("cannot extend the leases:", err)
			}
		}
	}
	return outcomes
}

func outcome(token string, err error) *pb.SettleRequest {
	if err != nil {
		return &pb.SettleRequest{Nacks: []*pb.FailedRecord{{Token: token, Error: strings.ToValidUTF8(err.Error(), "?")}}}
	}
	return &pb.SettleRequest{Acks: []string{token}}
}

func (c *Connection) settle(ctx context.Context, request *pb.SettleRequest) error {
	response, err := call(ctx, c, pb.EventBusClient.Settle, request)
	if len(response.GetRefused()) > 0 {
		log.Println("the broker warns:", response)
	}
	return err
}

var transient = []codes.Code{
	codes.Unavailable, codes.DeadlineExceeded, codes.Aborted, codes.ResourceExhausted, codes.Canceled,
}

type method[Q, R any] func(pb.EventBusClient, context.Context, Q, ...grpc.CallOption) (R, error)

// call makes up to 30 attempts. Each has a deadline and another channel, so a frozen broker costs 3 seconds.
func call[Q, R any](ctx context.Context, c *Connection, send method[Q, R], request Q) (response R, err error) {
	var channel *grpc.ClientConn
	for attempt := 1; ; attempt++ {
		if channel, err = c.Channel(channel); err != nil {
			return response, err
		}
		limited, cancel := context.WithTimeout(ctx, 3*time.Second)
		response, err = send(pb.NewEventBusClient(channel), limited, request)
		cancel()
		if !slices.Contains(transient, status.Code(err)) || ctx.Err() != nil || attempt == 30 {
			return response, err
		}
		log.Println("retrying:", err)
		time.Sleep(time.Duration(attempt) * 100 * time.Millisecond)
	}
}
