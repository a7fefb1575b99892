package main

import (
	"log"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

type send struct {
	future jetstream.PubAckFuture
	began  time.Time
}

// wait returns the latency of a send once it is acknowledged.
func (s send) wait() time.Duration {
	select {
	case <-s.future.Ok():
	case err := <-s.future.Err():
		log.Fatal("a send has failed: ", err)
	}
	return time.Since(s.began)
}

// closedLoop begins a send whenever one is acknowledged, as long as goOn agrees for that number of acknowledged ones.
func closedLoop(streams jetstream.JetStream, goOn func(acknowledged int) bool) (latencies []time.Duration) {
	body := make([]byte, *bodySize)
	for open := make(chan send, *inFlight); goOn(len(latencies)); {
		for len(open) < *inFlight {
			began := time.Now()
			open <- send{must(streams.PublishAsync(*topic, body)), began}
		}
		latencies = append(latencies, (<-open).wait())
	}
	return latencies
}

// openLoop sends at a fixed rate, in a burst each millisecond. A latency counts from the time at which the send was due.
func openLoop(streams jetstream.JetStream, perSecond float64, began time.Time) (latencies []time.Duration) {
	body, open, end := make([]byte, *bodySize), make(chan send, *inFlight), began.Add(duration())
	go func() {
		defer close(open)
		for sent := 0.0; time.Now().Before(end); sent++ {
			due := began.Add(time.Duration(sent*1000/perSecond) * time.Millisecond)
			for time.Now().Before(due) {
				// Go's own timers can be a millisecond late. After an interruption, the loop sleeps again.
				pause := syscall.NsecToTimespec(time.Until(due).Nanoseconds())
				_ = syscall.Nanosleep(&pause, nil)
			}
			open <- send{must(streams.PublishAsync(*topic, body)), due}
		}
	}()
	for oldest := range open {
		latencies = append(latencies, oldest.wait())
	}
	return latencies
}

// onEachConnection opens all connections, and then runs work on each at the same time.
func onEachConnection(work func(number int, streams jetstream.JetStream, began time.Time)) time.Duration {
	var all []jetstream.JetStream
	for range *connections {
		all = append(all, connect())
	}
	var running sync.WaitGroup
	began := time.Now()
	for number, streams := range all {
		running.Go(func() { work(number, streams, began) })
	}
	running.Wait()
	return time.Since(began)
}

func measureSends() report {
	parts := make([][]time.Duration, *connections)
	elapsed := onEachConnection(func(number int, streams jetstream.JetStream, began time.Time) {
		if *rate > 0 {
			parts[number] = openLoop(streams, float64(*rate)/float64(*connections), began)
		} else {
			parts[number] = closedLoop(streams, func(int) bool { return time.Since(began) < duration() })
		}
	})
	latencies := slices.Concat(parts...)
	figures := percentiles(latencies)
	figures["acked_per_s"] = float64(len(latencies)) / elapsed.Seconds()
	return figures
}
