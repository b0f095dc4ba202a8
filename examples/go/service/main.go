// Service publishes the lines of its input, and consumes them in a group until it is told to stop.
//
// This file stands for your application. It follows the contract in docs/reference/conformance.md.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	pb "worker/holdfast/v1"
)

func main() {
	bus, err := Connect()
	if err != nil {
		log.Fatal(err)
	}
	topic, group := os.Getenv("TOPIC"), os.Getenv("GROUP")
	go publishLines(bus, topic)

	stop, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer cancel()
	if err := bus.Consume(stop, topic, group, handle); err != nil {
		log.Fatal(err)
	}
}

// publishLines publishes each line "KEY VALUE". The values are unique, so they serve as ids.
func publishLines(bus *Connection, topic string) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		key, value, _ := strings.Cut(lines.Text(), " ")
		record := &pb.Record{Key: []byte(key), Value: []byte(value)}
		if err := bus.Publish(context.Background(), topic, value, record); err != nil {
			log.Fatal(err)
		}
		fmt.Println("published", value)
	}
}

// handle sleeps and fails as the value "ID:MILLISECONDS:FAILURES" says.
func handle(record *pb.Record, replay string) error {
	if replay != "" {
		fmt.Println("replayed", string(record.Value), replay)
		return nil
	}
	var id, milliseconds, failures uint32
	if _, err := fmt.Sscanf(string(record.Value), "%d:%d:%d", &id, &milliseconds, &failures); err != nil {
		return err
	}
	fmt.Println("started", string(record.Value), record.Attempts)
	time.Sleep(time.Duration(milliseconds) * time.Millisecond)
	if record.Attempts < failures {
		return errors.New("not yet")
	}
	fmt.Println("finished", string(record.Value))
	return nil
}
