// Works off a group by plain calls: no stream, no heartbeats, nothing to keep between two runs.
//
//	go run . ADDRESS[,ADDRESS…] TOPIC GROUP
//
// Prints the value of each record. A record whose first try fails comes again; here every first try does.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"os"

	"worker/holdfast/v1"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("arguments: ADDRESS[,ADDRESS…] TOPIC GROUP")
	}
	addresses, topic, group := os.Args[1], os.Args[2], os.Args[3]
	bus := holdfastv1.NewEventBusClient(must(connect(addresses)))
	definition := &holdfastv1.GroupDefinition{
		Topics:   []string{topic},
		Ordering: holdfastv1.Ordering_ORDERING_KEY,                // what fails holds up nothing but its key
		Retry:    &holdfastv1.RetryPolicy{InitialMs: new(uint64)}, // the second try follows at once
	}
	request := &holdfastv1.ReceiveRequest{Group: group, MaxRecords: 100, WaitMs: 1000, Definition: definition}
	consume(context.Background(), bus, request)
}

// consume handles records until none comes within the request's wait. gRPC retries failed calls: see connect.go.
func consume(ctx context.Context, bus holdfastv1.EventBusClient, request *holdfastv1.ReceiveRequest) {
	for {
		request.RequestId = rand.Text() // a retry has the same id, and gets the records of the lost answer
		response := must(bus.Receive(ctx, request))
		for _, refused := range response.GetSettled().GetRefused() {
			log.Println("not settled, and may come again:", refused.Error.Reason, refused.Token)
		}
		if len(response.Records) == 0 {
			return
		}
		request.Settle = handleAll(response.Records) // the next call settles these records
	}
}

// handleAll returns an ack for each record that was handled, and a nack for each that failed.
func handleAll(records []*holdfastv1.ReceivedRecord) *holdfastv1.SettleRequest {
	outcomes := &holdfastv1.SettleRequest{}
	for _, it := range records {
		if err := handle(it.Record); err != nil {
			outcomes.Nacks = append(outcomes.Nacks, &holdfastv1.FailedRecord{Token: it.Token, Error: err.Error()})
		} else {
			outcomes.Acks = append(outcomes.Acks, it.Token)
		}
	}
	return outcomes
}

func handle(record *holdfastv1.Record) error {
	if record.Attempts == 0 {
		return errors.New("not yet")
	}
	fmt.Println(string(record.Value))
	return nil
}

// must ends the program on an error. Records that are not settled come again when their leases expire.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
