// This file speaks the protocol of cluster-tests/deployed/README.md. A driver consists of it and of one other
// file of this folder, and is built in the module of cluster-tests/compat that has its client.
package main

import (
	"encoding/json"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
)

// A driver with filters is a consumer, and one without them is a producer.
type settings struct {
	Address, Group, Instance string
	Topics                   []string
	Filters                  map[string]string
	Orderly, FromFirst       bool
	Retries                  int32
}

type request struct {
	Op, Topic, Tag, Name      string
	MessageGroup, Transaction string
	ID, DeliverAtMs           int64
	Shard, DelayLevel         int
	OK                        bool
}

// A consumer has no send.
type client struct {
	send func(*request) error
	stop func() error
}

var (
	questions    sync.Map // id to chan bool
	lastQuestion atomic.Int64
	outputLock   sync.Mutex
)

func main() {
	var own settings
	must(json.Unmarshal([]byte(os.Args[1]), &own))
	requests := make(chan *request)
	// A listener can need an answer before the start has returned.
	go read(requests)
	start := startProducer
	if own.Filters != nil {
		start = startConsumer
	}
	started := start(&own)
	printLine(map[string]any{"event": "started"})
	for next := range requests {
		if next.Op == "stop" {
			must(started.stop())
			return
		}
		go sendAndReport(started, next)
	}
}

func read(requests chan<- *request) {
	input := json.NewDecoder(os.Stdin)
	for {
		next := new(request)
		must(input.Decode(next))
		if next.Op == "answer" {
			answer, _ := questions.LoadAndDelete(next.ID)
			answer.(chan bool) <- next.OK
		} else {
			requests <- next
		}
	}
}

func sendAndReport(producer client, r *request) {
	text := ""
	if err := producer.send(r); err != nil {
		text = err.Error()
	}
	printLine(map[string]any{"event": "sent", "id": r.ID, "error": text})
}

// ask reports a delivery or the check of a transaction, and waits for the answer.
func ask(event string, body []byte) bool {
	id, answer := lastQuestion.Add(1), make(chan bool, 1)
	questions.Store(id, answer)
	printLine(map[string]any{"event": event, "id": id, "name": string(body)})
	return <-answer
}

func printLine(line map[string]any) {
	outputLock.Lock()
	defer outputLock.Unlock()
	must(json.NewEncoder(os.Stdout).Encode(line))
}

func login() (name, secret string) {
	name, secret, _ = strings.Cut(os.Getenv("RAFTMQ_CLIENT_TOKEN"), ":")
	return name, secret
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
