package main

// Cases in which the leader is killed while clients work. All acknowledged messages have to arrive.

import (
	"context"
	"fmt"
	"time"

	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

const (
	before = 100
	after  = 100
	// Clients refresh routes every 30 s, and until then they use the old leader. This client does not unlock a queue that moves to
	// another member, which therefore gets the lock up to a minute later.
	failoverTimeout = 100 * time.Second
	// The client's interval for committing offsets, and one second more.
	persistPeriod = 6 * time.Second
)

func init() {
	cases["failover/concurrent"] = failoverConcurrent
	cases["failover/orderly"] = failoverOrderly
	cases["failover/retry"] = failoverRetry
	cases["failover/levels"] = failoverLevels
}

// sendAcrossFailover sends messages, has the leader killed, and goes on until enough later sends succeed. It returns the acknowledged
// keys.
func (f *fixture) sendAcrossFailover(topic string) []string {
	acknowledged := f.sendInTurn(topic, "before", before)
	f.kill.await()
	deadline := time.Now().Add(failoverTimeout)
	for i, worked := 0, 0; worked < after; i++ {
		require(time.Now().Before(deadline), "after %v only %d sends were acknowledged", failoverTimeout, worked)
		key := fmt.Sprintf("after-%d", i)
		message := newMessage(topic, "", key)
		message.Queue = f.queue(topic, i%queues)
		if _, err := f.trySend(message); err != nil {
			time.Sleep(200 * time.Millisecond)
			continue
		}
		acknowledged = append(acknowledged, key)
		worked++
	}
	return acknowledged
}

func failoverConcurrent(f *fixture) string {
	topic, group, in := f.topic(queues), f.group(), newInbox()
	c := f.collect(group, topic, "*", in)
	acknowledged := f.sendAcrossFailover(topic)
	in.awaitKeys(acknowledged, failoverTimeout)
	time.Sleep(persistPeriod)
	must(c.Shutdown(), "shutdown")
	restarted := newInbox()
	f.collect(group, topic, "*", restarted)
	time.Sleep(2 * settleTime)
	require(len(restarted.all()) == 0, "a member that started later got %d messages again", len(restarted.all()))
	return fmt.Sprintf("%d acknowledged, all received, %d duplicates, offsets kept", len(acknowledged), in.duplicates())
}

func failoverOrderly(f *fixture) string {
	topic, group, w := f.topic(queues), f.group(), newOrderMonitor()
	f.orderly(group, topic, w.listener("a", never))
	f.orderly(group, topic, w.listener("b", never))
	acknowledged := f.sendAcrossFailover(topic)
	w.in.awaitKeys(acknowledged, failoverTimeout)
	w.requireOrder()
	return fmt.Sprintf("%d acknowledged, all received in order, never two members on one queue, %d duplicates",
		len(acknowledged), w.in.duplicates())
}

func failoverRetry(f *fixture) string {
	topic, group, tried, done := f.topic(queues), f.group(), newInbox(), newInbox()
	f.createRetryTopic(group)
	f.push(group, topic, byTags("*"), func(ctx context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		if messages[0].ReconsumeTimes == 0 {
			tried.add(messages[0])
			concurrently, _ := primitive.GetConcurrentlyCtx(ctx)
			concurrently.DelayLevelWhenNextConsume = 2
			return consumer.ConsumeRetryLater, nil
		}
		done.add(messages[0])
		return consumer.ConsumeSuccess, nil
	})
	keys := f.sendMany(topic, "k", before)
	tried.awaitKeys(keys, arrivalTimeout)
	f.kill.await()
	done.awaitKeys(keys, failoverTimeout)
	return fmt.Sprintf("%d failed before the kill, all retried after it", len(keys))
}

// Delayed messages wait while the leader is killed. Afterwards the topic has to contain each of them once.
func failoverLevels(f *fixture) string {
	topic, in := f.topic(1), newInbox()
	f.collect(f.group(), topic, "*", in)
	var keys []string
	for i := range before {
		key := fmt.Sprintf("k-%d", i)
		f.send(newMessage(topic, "", key).WithDelayTimeLevel(2 + i%2))
		keys = append(keys, key)
	}
	f.kill.await()
	in.awaitKeys(keys, failoverTimeout)
	time.Sleep(settleTime)
	stored := newInbox()
	for _, message := range f.readAll(topic, 0) {
		stored.add(message)
	}
	stored.requireExactly(keys)
	return fmt.Sprintf("%d delayed messages, each stored once in the topic, %d duplicates delivered", len(keys), in.duplicates())
}
