// Sends to a NATS JetStream stream with three replicas, as `raftmq bench` sends to a broker: each connection keeps a number of
// sends in flight, and begins the next one when one is acknowledged. scripts/bench-vs-nats runs it.
package main

import (
	"encoding/json"
	"flag"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

const subject = "bench"

type send struct {
	future nats.PubAckFuture
	began  time.Time
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// leaderOf creates the stream if it is missing, and returns the address of its leader, which is that server's name.
func leaderOf(server string) string {
	config := &nats.StreamConfig{Name: subject, Subjects: []string{subject}, Replicas: 3, Storage: nats.FileStorage}
	connection := must(nats.Connect(server, nats.RetryOnFailedConnect(true), nats.ReconnectWait(100*time.Millisecond)))
	defer connection.Close()
	streams := must(connection.JetStream(nats.MaxWait(time.Second)))
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
		info, err := streams.AddStream(config)
		if err == nil && info.Cluster.Leader != "" {
			return strings.Replace(info.Cluster.Leader, "port-", "127.0.0.1:", 1)
		}
		if time.Now().After(deadline) {
			log.Fatal("the stream has no leader: ", err)
		}
	}
}

// load sends over one connection until the end, and returns the latencies of the sends that were acknowledged by then.
func load(server string, inFlight int, body []byte, end time.Time) []time.Duration {
	connection := must(nats.Connect(server))
	defer connection.Close()
	streams := must(connection.JetStream(nats.PublishAsyncMaxPending(2 * inFlight)))
	var latencies []time.Duration
	for open := make(chan send, inFlight); time.Now().Before(end); {
		for len(open) < inFlight {
			began := time.Now()
			open <- send{must(streams.PublishAsync(subject, body)), began}
		}
		oldest := <-open
		select {
		case <-oldest.future.Ok():
			latencies = append(latencies, time.Since(oldest.began))
		case err := <-oldest.future.Err():
			log.Fatal("a send has failed: ", err)
		}
	}
	return latencies
}

func main() {
	server := flag.String("server", "127.0.0.1:4222", "any server of the cluster")
	connections := flag.Int("connections", 1, "number of connections")
	inFlight := flag.Int("in-flight", 64, "sends in flight on each connection")
	bodySize := flag.Int("body-size", 128, "bytes of each body")
	seconds := flag.Float64("seconds", 3, "duration of the load")
	flag.Parse()

	leader := leaderOf(*server)
	began := time.Now()
	end := began.Add(time.Duration(*seconds * float64(time.Second)))
	parts := make([][]time.Duration, *connections)
	var running sync.WaitGroup
	for number := range parts {
		running.Go(func() { parts[number] = load(leader, *inFlight, make([]byte, *bodySize), end) })
	}
	running.Wait()
	elapsed := time.Since(began).Seconds()
	latencies := slices.Concat(parts...)
	if len(latencies) == 0 {
		log.Fatal("nothing was acknowledged")
	}
	slices.Sort(latencies)
	report := map[string]any{
		"acked_per_s": float64(len(latencies)) / elapsed,
		"p50_us":      latencies[len(latencies)/2].Microseconds(),
		"errors":      0,
		"leader":      leader,
	}
	if err := json.NewEncoder(os.Stdout).Encode(report); err != nil {
		log.Fatal(err)
	}
}
