package main

import (
	"context"
	"log"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// All servers know a new consumer after this time. Until then, its pulls can fail.
const settleTime = time.Second

// newConsumer creates the cheapest kind of pull consumer: it is not replicated and takes no acknowledgements, as the pulls of
// `raftmq bench` commit no offsets.
func newConsumer(streams jetstream.JetStream, from jetstream.DeliverPolicy) jetstream.Consumer {
	config := jetstream.ConsumerConfig{
		DeliverPolicy: from, AckPolicy: jetstream.AckNonePolicy, Replicas: 1, MemoryStorage: true, InactiveThreshold: time.Minute,
	}
	return must(streams.CreateConsumer(context.Background(), *topic, config))
}

// count waits for the end of a pull, and returns the number of its messages.
func count(pull jetstream.MessageBatch) (messages int64) {
	for range pull.Messages() {
		messages++
	}
	if pull.Error() != nil {
		log.Fatal("a pull has failed: ", pull.Error())
	}
	return messages
}

// measureDrain reads the stream once. All connections share one consumer.
func measureDrain() report {
	streams := connect()
	stored := must(streams.Stream(context.Background(), *topic)).CachedInfo().State.Msgs
	*inFlight = 1024
	closedLoop(streams, func(acknowledged int) bool { return int(stored)+acknowledged < *fill })
	name := newConsumer(streams, jetstream.DeliverAllPolicy).CachedInfo().Name
	time.Sleep(settleTime)
	var messages atomic.Int64
	elapsed := onEachConnection(func(_ int, streams jetstream.JetStream, _ time.Time) {
		consumer := must(streams.Consumer(context.Background(), *topic, name))
		for pulled := int64(1); pulled > 0; messages.Add(pulled) {
			pulled = count(must(consumer.FetchNoWait(*batch)))
		}
	})
	return report{"messages_per_s": float64(messages.Load()) / elapsed.Seconds()}
}

// measureDelivery measures the time from a send to the answer of a pull that waits for it.
func measureDelivery() report {
	const warmUp = 100
	producer, consumer := connect(), newConsumer(connect(), jetstream.DeliverNewPolicy)
	defer producer.DeleteConsumer(context.Background(), *topic, consumer.CachedInfo().Name)
	time.Sleep(settleTime)
	var latencies []time.Duration
	for range warmUp + *repeats {
		pull := must(consumer.Fetch(1))
		time.Sleep(time.Duration(*pauseMs) * time.Millisecond)
		began := time.Now()
		sent := send{must(producer.PublishAsync(*topic, make([]byte, *bodySize))), began}
		if <-pull.Messages() == nil {
			log.Fatal("a message was not delivered: ", pull.Error())
		}
		latencies = append(latencies, time.Since(began))
		sent.wait()
	}
	return percentiles(latencies[warmUp:])
}

// measureFanout sends at a fixed rate while each of many consumers pulls one message at a time.
func measureFanout() report {
	var answered atomic.Int64
	onEachConnection(func(number int, streams jetstream.JetStream, _ time.Time) {
		for group := number; group < *groups; group += *connections {
			consumer := newConsumer(streams, jetstream.DeliverNewPolicy)
			go func() {
				time.Sleep(settleTime)
				for {
					answered.Add(count(must(consumer.Fetch(1))))
				}
			}()
		}
	})
	time.Sleep(2 * settleTime)
	producer, began := connect(), time.Now()
	figures := percentiles(openLoop(producer, float64(*rate), began))
	figures["answered_per_s"] = float64(answered.Load()) / time.Since(began).Seconds()
	return figures
}
