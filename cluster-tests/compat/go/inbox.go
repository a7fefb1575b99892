package main

import (
	"context"
	"fmt"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

// delivery is one message that a listener got.
type delivery struct {
	key     string
	message *primitive.MessageExt
	at      time.Time
	// The count at the time of the delivery, as the client later changes it in the message.
	reconsumeTimes int32
}

// inbox records the messages of one or more group members, in the order of their delivery.
type inbox struct {
	mutex      sync.Mutex
	deliveries []delivery
	// This channel is closed and replaced at each delivery.
	changed chan struct{}
}

func newInbox() *inbox {
	return &inbox{changed: make(chan struct{})}
}

func (in *inbox) add(message *primitive.MessageExt) string {
	in.mutex.Lock()
	defer in.mutex.Unlock()
	key := string(message.Body)
	in.deliveries = append(in.deliveries, delivery{key, message, time.Now(), message.ReconsumeTimes})
	close(in.changed)
	in.changed = make(chan struct{})
	return key
}

func (in *inbox) listen(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	for _, message := range messages {
		in.add(message)
	}
	return consumer.ConsumeSuccess, nil
}

func (in *inbox) all() []delivery {
	in.mutex.Lock()
	defer in.mutex.Unlock()
	return append([]delivery(nil), in.deliveries...)
}

func (in *inbox) of(key string) []delivery {
	var some []delivery
	for _, d := range in.all() {
		if d.key == key {
			some = append(some, d)
		}
	}
	return some
}

func (in *inbox) times() map[string]int {
	times := map[string]int{}
	for _, d := range in.all() {
		times[d.key]++
	}
	return times
}

// duplicates returns the number of deliveries that were duplicates.
func (in *inbox) duplicates() int {
	return len(in.all()) - len(in.times())
}

// await waits for a condition on the deliveries, and returns false if it is still false at the timeout.
func (in *inbox) await(most time.Duration, condition func() bool) bool {
	deadline := time.After(most)
	for {
		in.mutex.Lock()
		changed := in.changed
		in.mutex.Unlock()
		if condition() {
			return true
		}
		select {
		case <-changed:
		case <-deadline:
			return condition()
		}
	}
}

func (in *inbox) missing(wanted []string) []string {
	times := in.times()
	var missing []string
	for _, key := range wanted {
		if times[key] == 0 {
			missing = append(missing, key)
		}
	}
	return missing
}

// awaitKeys waits until each of these keys has arrived at least once.
func (in *inbox) awaitKeys(wanted []string, most time.Duration) {
	in.await(most, func() bool { return len(in.missing(wanted)) == 0 })
	missing := in.missing(wanted)
	require(len(missing) == 0, "%d of %d messages did not arrive within %v: %s", len(missing), len(wanted), most, listKeys(missing))
}

// requireExactly requires that each of these keys has arrived exactly once, and no other key.
func (in *inbox) requireExactly(wanted []string) {
	times := in.times()
	var repeated, foreign []string
	want := map[string]bool{}
	for _, key := range wanted {
		want[key] = true
	}
	for key, n := range times {
		if n > 1 {
			repeated = append(repeated, fmt.Sprintf("%s x%d", key, n))
		}
		if !want[key] {
			foreign = append(foreign, key)
		}
	}
	require(len(foreign) == 0, "%d messages that should not arrive did: %s", len(foreign), listKeys(foreign))
	require(len(repeated) == 0, "%d messages arrived more than once: %s", len(repeated), listKeys(repeated))
	require(len(times) == len(want), "%d messages of %d arrived", len(times), len(want))
}

func listKeys(keys []string) string {
	sort.Strings(keys)
	if len(keys) > listedKeysMax {
		return strings.Join(keys[:listedKeysMax], ", ") + ", ..."
	}
	return strings.Join(keys, ", ")
}

// awaitExactly waits until each of these keys has arrived, and a moment longer, and requires that each arrived once and no others
// did.
func (in *inbox) awaitExactly(wanted []string, most time.Duration) {
	in.awaitKeys(wanted, most)
	time.Sleep(settleTime)
	in.requireExactly(wanted)
}
