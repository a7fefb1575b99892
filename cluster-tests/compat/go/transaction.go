package main

// Cases for transactions: committed messages arrive once, messages that are rolled back never arrive, and brokers check open
// transactions. The brokers are set to check after 2 s and then every 3 s, up to 3 times.

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

const (
	transactions  = 40
	checksMax     = 3
	immuneSeconds = 5
	// By then the clients know the new leader, which can check their transactions.
	firstCheckSeconds = 60
	checkLimitTopic   = "TRANS_CHECK_MAX_TIME_TOPIC"
)

func init() {
	cases["transactions/ended"] = transactionsEnded
	cases["transactions/checked"] = transactionsChecked
	cases["transactions/check-limit"] = transactionsCheckLimit
	cases["transactions/first-check-time"] = transactionsFirstCheckTime
	cases["transactions/other-producer"] = transactionsOtherProducer
	cases["failover/transactions"] = failoverTransactions
}

type state func(key string) primitive.LocalTransactionState

// transactionListener is a transaction listener with fixed results: for the local transaction, and for a later check.
type transactionListener struct {
	local   state
	checked state
	checks  *inbox
}

func (k transactionListener) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	return k.local(string(message.Body))
}

func (k transactionListener) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	return k.checked(k.checks.add(message))
}

func byKey(key string) primitive.LocalTransactionState {
	if strings.HasPrefix(key, "commit") {
		return primitive.CommitMessageState
	}
	return primitive.RollbackMessageState
}

func unknownState(string) primitive.LocalTransactionState { return primitive.UnknowState }

func (f *fixture) transactionProducer(group string, known transactionListener) rocketmq.TransactionProducer {
	p, err := rocketmq.NewTransactionProducer(known, producer.WithNsResolver(f.resolver()), producer.WithGroupName(group),
		producer.WithInstanceName(f.instance()))
	must(err, "transaction producer")
	must(p.Start(), "transaction producer start")
	f.closeLater(func() { _ = p.Shutdown() })
	return p
}

func sendInTransaction(p rocketmq.TransactionProducer, message *primitive.Message) *primitive.TransactionSendResult {
	sent, err := p.SendMessageInTransaction(context.Background(), message)
	must(err, "send in a transaction")
	return sent
}

// sendTransactions sends messages, commits every second one and returns the keys of those.
func sendTransactions(p rocketmq.TransactionProducer, topic string, count int) []string {
	var committed []string
	for i := range count {
		key := fmt.Sprintf("rollback-%d", i)
		if i%2 == 0 {
			key = fmt.Sprintf("commit-%d", i)
			committed = append(committed, key)
		}
		sendInTransaction(p, newMessage(topic, "", key))
	}
	return committed
}

func transactionsEnded(f *fixture) string {
	topic, in := f.topic(queues), newInbox()
	f.collect(f.group(), topic, "*", in)
	p := f.transactionProducer(f.group(), transactionListener{byKey, unknownState, newInbox()})
	committed := sendTransactions(p, topic, transactions)
	in.awaitExactly(committed, arrivalTimeout)
	return fmt.Sprintf("%d committed, each received once; %d rolled back, none received", len(committed), transactions-len(committed))
}

func transactionsChecked(f *fixture) string {
	topic, in, checks := f.topic(queues), newInbox(), newInbox()
	f.collect(f.group(), topic, "*", in)
	p := f.transactionProducer(f.group(), transactionListener{unknownState, byKey, checks})
	committed := sendTransactions(p, topic, transactions)
	in.awaitExactly(committed, arrivalTimeout)
	await(arrivalTimeout, "a check of each", func() bool { return len(checks.times()) == transactions })
	return fmt.Sprintf("%d transactions were checked, %d of them committed, each received once", transactions, len(committed))
}

func transactionsCheckLimit(f *fixture) string {
	topic, in, checks := f.topic(1), newInbox(), newInbox()
	f.collect(f.group(), topic, "*", in)
	p := f.transactionProducer(f.group(), transactionListener{unknownState, unknownState, checks})
	sent := sendInTransaction(p, newMessage(topic, "", "unknown"))
	// A Java broker creates this topic for the first message.
	f.awaitRoute(checkLimitTopic)
	await(arrivalTimeout, "the message in "+checkLimitTopic, func() bool {
		for _, message := range f.readAll(checkLimitTopic, 0) {
			if message.MsgId == sent.MsgID {
				return true
			}
		}
		return false
	})
	time.Sleep(settleTime)
	require(len(checks.all()) == checksMax, "checked %d times instead of %d", len(checks.all()), checksMax)
	require(len(in.all()) == 0, "the message was delivered")
	return fmt.Sprintf("checked %d times, then stored in the topic for operators", len(checks.all()))
}

func transactionsFirstCheckTime(f *fixture) string {
	topic, checks := f.topic(1), newInbox()
	p := f.transactionProducer(f.group(), transactionListener{unknownState, byKey, checks})
	immune := newMessage(topic, "", "rollback-immune")
	immune.WithProperty("CHECK_IMMUNITY_TIME_IN_SECONDS", fmt.Sprint(immuneSeconds))
	begin := time.Now()
	sendInTransaction(p, immune)
	sendInTransaction(p, newMessage(topic, "", "rollback-other"))
	checks.awaitKeys([]string{"rollback-immune", "rollback-other"}, arrivalTimeout)
	first, other := checks.of("rollback-immune")[0].at.Sub(begin), checks.of("rollback-other")[0].at.Sub(begin)
	// A Java broker checks transactions every 3 s, so it may check both at the same time.
	require(first >= immuneSeconds*time.Second-100*time.Millisecond && other < first+time.Second,
		"checked after %v, the other one after %v", first, other)
	return fmt.Sprintf("first checked after %d ms, the other one after %d ms", first.Milliseconds(), other.Milliseconds())
}

func transactionsOtherProducer(f *fixture) string {
	topic, group, in, checks := f.topic(queues), f.group(), newInbox(), newInbox()
	f.collect(f.group(), topic, "*", in)
	first := f.transactionProducer(group, transactionListener{unknownState, unknownState, newInbox()})
	committed := sendTransactions(first, topic, transactions)
	must(first.Shutdown(), "shutdown")
	second := f.transactionProducer(group, transactionListener{byKey, byKey, checks})
	// Brokers know a producer after its first send, or after 30 s.
	committed = append(committed, sendTransactions(second, topic, 1)...)
	in.awaitKeys(committed, arrivalTimeout+30*time.Second)
	return fmt.Sprintf("another producer of the group was asked to check %d", len(checks.times()))
}

func failoverTransactions(f *fixture) string {
	topic, in, checks := f.topic(queues), newInbox(), newInbox()
	f.collect(f.group(), topic, "*", in)
	// The leader is killed during the last transaction.
	p := f.transactionProducer(f.group(), transactionListener{func(key string) primitive.LocalTransactionState {
		if key == "commit-last" {
			f.kill.await()
			return primitive.CommitMessageState
		}
		if strings.HasPrefix(key, "commit-later") {
			return primitive.UnknowState
		}
		return byKey(key)
	}, byKey, checks})
	committed := sendTransactions(p, topic, transactions)
	for _, key := range []string{"commit-later-0", "commit-later-1", "commit-last"} {
		late := newMessage(topic, "", key)
		late.WithProperty("CHECK_IMMUNITY_TIME_IN_SECONDS", fmt.Sprint(firstCheckSeconds))
		sendInTransaction(p, late)
		committed = append(committed, key)
	}
	in.awaitKeys(committed, failoverTimeout)
	time.Sleep(settleTime)
	require(len(in.times()) == len(committed), "received %v", in.times())
	return fmt.Sprintf("%d committed before, during and after the kill, all received, %d duplicates, %d checks",
		len(committed), in.duplicates(), len(checks.all()))
}
