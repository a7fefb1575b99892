// Loads a NATS JetStream stream with three replicas as `raftmq bench` loads a broker, with the same subcommands, flags and
// names of figures. The benchmark scripts run it.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"log"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

var (
	server      = flag.String("server", "127.0.0.1:4222", "any server of the cluster")
	topic       = flag.String("topic", "bench", "name and subject of the stream")
	connections = flag.Int("connections", 1, "number of connections")
	inFlight    = flag.Int("in-flight", 64, "sends in flight on each connection")
	bodySize    = flag.Int("body-size", 128, "bytes of each body")
	seconds     = flag.Float64("seconds", 3, "duration of the load")
	rate        = flag.Int("rate", 0, "sends a second; 0 sends as fast as they are acknowledged")
	fill        = flag.Int("fill", 0, "drain: send messages first until the stream holds this many")
	batch       = flag.Int("batch", 32, "most messages for each pull")
	repeats     = flag.Int("repeats", 1000, "latency: measured messages")
	pauseMs     = flag.Int("pause-ms", 10, "latency: time from a pull to the send that answers it")
	groups      = flag.Int("groups", 1000, "fanout: number of consumers")
)

type report map[string]any

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect() jetstream.JetStream {
	connection := must(nats.Connect(*server, nats.RetryOnFailedConnect(true), nats.ReconnectWait(100*time.Millisecond)))
	return must(jetstream.New(connection, jetstream.WithPublishAsyncMaxPending(1<<20), jetstream.WithDefaultTimeout(20*time.Second)))
}

// findLeader creates the stream if it is missing, and returns the address of its leader, which is that server's name.
func findLeader() string {
	config := jetstream.StreamConfig{Name: *topic, Replicas: 3, Storage: jetstream.FileStorage, MaxConsumers: 100_000}
	streams := connect()
	defer streams.Conn().Close()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
		attempt, cancel := context.WithTimeout(context.Background(), time.Second)
		stream, err := streams.CreateStream(attempt, config)
		cancel()
		if err == nil && stream.CachedInfo().Cluster.Leader != "" {
			return strings.Replace(stream.CachedInfo().Cluster.Leader, "port-", "127.0.0.1:", 1)
		}
		if time.Now().After(deadline) {
			log.Fatal("the stream has no leader: ", err)
		}
	}
}

func duration() time.Duration {
	return time.Duration(*seconds * float64(time.Second))
}

func percentiles(latencies []time.Duration) report {
	if len(latencies) == 0 {
		log.Fatal("nothing was answered")
	}
	slices.Sort(latencies)
	at := func(permille int) int64 { return latencies[len(latencies)*permille/1000].Microseconds() }
	return report{"p50_us": at(500), "p99_us": at(990), "p999_us": at(999)}
}

func main() {
	measure, arguments := measureSends, os.Args[1:]
	modes := map[string]func() report{"drain": measureDrain, "latency": measureDelivery, "fanout": measureFanout}
	if len(arguments) > 0 && modes[arguments[0]] != nil {
		measure, arguments = modes[arguments[0]], arguments[1:]
	}
	if err := flag.CommandLine.Parse(arguments); err != nil || flag.NArg() > 0 {
		log.Fatal("unknown arguments: ", flag.Args())
	}
	*server = findLeader()
	figures := measure()
	// Any failure has ended the program.
	figures["errors"], figures["leader"] = 0, *server
	if err := json.NewEncoder(os.Stdout).Encode(figures); err != nil {
		log.Fatal(err)
	}
}
