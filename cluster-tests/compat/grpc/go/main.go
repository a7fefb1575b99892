// The driver of the Go client. cluster-tests/compat/grpc/README.md describes its requests.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
	v2 "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
)

const (
	// A receive waits this long. RocketMQ's proxy refuses the client's default, which is 0.
	await     = 10 * time.Second
	batchSize = 16
	// The lite push consumer has no default for its invisible time, and does not renew it.
	liteInvisible = time.Minute
)

type request struct {
	ID                                       int64
	Op, Client, Topic, Group, Filter         string
	Access                                   struct{ Endpoints, User, Secret string }
	SQL                                      bool
	Body, Tag, MessageGroup, LiteTopic       string
	Priority                                 *int32
	Keys                                     []string
	Properties                               map[string]string
	Transaction, RecallHandle                string
	DeliverAt, HoldSeconds, InvisibleSeconds int64
	Receipt                                  int64
}

type fields = map[string]any

type client interface {
	Start() error
	GracefulStop() error
}

var (
	clients    sync.Map // name to client
	received   sync.Map // receipt to *rmq.MessageView
	deliveries sync.Map // message id to *atomic.Int64
	receipts   atomic.Int64
	outputLock sync.Mutex
)

func main() {
	input := json.NewDecoder(os.Stdin)
	for {
		var r request
		if input.Decode(&r) != nil {
			return
		}
		go func() {
			answer := fields{"id": r.ID}
			if err := serve(&r, answer); err != nil {
				answer["error"] = err.Error()
			}
			printLine(answer)
		}()
	}
}

func printLine(line fields) {
	outputLock.Lock()
	defer outputLock.Unlock()
	if json.NewEncoder(os.Stdout).Encode(line) != nil {
		os.Exit(1)
	}
}

func serve(r *request, answer fields) error {
	named, _ := clients.Load(r.Client)
	switch r.Op {
	case "producer", "simple", "push", "litePush":
		created, err := create(r)
		if err != nil {
			return err
		}
		clients.Store(r.Client, created)
		return created.Start()
	case "liteSimple":
		answer["unsupported"] = "The client has no lite simple consumer."
		return nil
	case "subscribe":
		return named.(rmq.LitePushConsumer).SubscribeLite(r.LiteTopic)
	case "subscribeFrom":
		answer["unsupported"] = "The client has no offset options."
		return nil
	case "unsubscribe":
		return named.(rmq.LitePushConsumer).UnSubscribeLite(r.LiteTopic)
	case "send":
		receipts, err := send(named.(rmq.Producer), r)
		if err == nil {
			answer["messageId"], answer["recallHandle"] = receipts[0].MessageID, receipts[0].RecallHandle
		}
		return err
	case "recall":
		_, err := named.(rmq.Producer).Recall(context.Background(), r.Topic, r.RecallHandle)
		return err
	case "receive":
		messages, err := receive(named.(rmq.SimpleConsumer), seconds(r.InvisibleSeconds))
		answer["messages"] = messages
		return err
	case "ack":
		message, _ := received.LoadAndDelete(r.Receipt)
		return named.(rmq.SimpleConsumer).Ack(context.Background(), message.(*rmq.MessageView))
	case "changeInvisible":
		message, _ := received.Load(r.Receipt)
		return named.(rmq.SimpleConsumer).ChangeInvisibleDuration(message.(*rmq.MessageView), seconds(r.InvisibleSeconds))
	case "close":
		return named.(client).GracefulStop()
	}
	return fmt.Errorf("unknown operation %s", r.Op)
}

func create(r *request) (client, error) {
	config := &rmq.Config{Endpoint: r.Access.Endpoints, ConsumerGroup: r.Group}
	if r.Access.User != "" {
		config.Credentials = &credentials.SessionCredentials{AccessKey: r.Access.User, AccessSecret: r.Access.Secret}
	}
	if r.Op == "producer" {
		checker := &rmq.TransactionChecker{Check: func(m *rmq.MessageView) rmq.TransactionResolution { return check(r.Client, m) }}
		return rmq.NewProducer(config, rmq.WithTopics(r.Topic), rmq.WithTransactionChecker(checker))
	}
	filter := rmq.NewFilterExpression(r.Filter)
	if r.SQL {
		filter = rmq.NewFilterExpressionWithType(r.Filter, rmq.SQL92)
	}
	subscriptions := map[string]*rmq.FilterExpression{r.Topic: filter}
	if r.Op == "simple" {
		return rmq.NewSimpleConsumer(config, rmq.WithSimpleSubscriptionExpressions(subscriptions), rmq.WithSimpleAwaitDuration(await))
	}
	listener := &rmq.FuncMessageListener{Consume: func(m *rmq.MessageView) rmq.ConsumerResult { return consume(r.Client, m) }}
	if r.Op == "litePush" {
		parent := rmq.NewLitePushConsumerConfig(r.Topic, liteInvisible)
		return rmq.NewLitePushConsumer(config, parent, rmq.WithPushMessageListener(listener))
	}
	return rmq.NewPushConsumer(config, rmq.WithPushSubscriptionExpressions(subscriptions), rmq.WithPushMessageListener(listener))
}

func send(producer rmq.Producer, r *request) ([]*rmq.SendReceipt, error) {
	message, err := build(r)
	if err != nil {
		return nil, err
	}
	if r.Transaction == "" {
		return producer.Send(context.Background(), message)
	}
	transaction := producer.BeginTransaction()
	receipts, err := producer.SendWithTransaction(context.Background(), message, transaction)
	if err != nil {
		return nil, err
	}
	time.Sleep(seconds(r.HoldSeconds))
	switch r.Transaction {
	case "commit":
		err = transaction.Commit()
	case "rollback":
		err = transaction.RollBack()
	}
	return receipts, err
}

func build(r *request) (*rmq.Message, error) {
	message := &rmq.Message{Topic: r.Topic, Body: []byte(r.Body)}
	message.SetKeys(r.Keys...)
	for name, value := range r.Properties {
		message.AddProperty(name, value)
	}
	if r.Tag != "" {
		message.SetTag(r.Tag)
	}
	if r.MessageGroup != "" {
		message.SetMessageGroup(r.MessageGroup)
	}
	if r.DeliverAt != 0 {
		message.SetDelayTimestamp(time.Unix(r.DeliverAt, 0))
	}
	if r.LiteTopic != "" {
		message.SetLiteTopic(r.LiteTopic)
	}
	if r.Priority != nil {
		return message, message.SetPriority(*r.Priority)
	}
	return message, nil
}

func receive(consumer rmq.SimpleConsumer, invisible time.Duration) ([]fields, error) {
	views, err := consumer.Receive(context.Background(), batchSize, invisible)
	// This client reports an empty answer as an error.
	var status *rmq.ErrRpcStatus
	if errors.As(err, &status) && status.Code == int32(v2.Code_MESSAGE_NOT_FOUND) {
		err = nil
	}
	messages := []fields{}
	for _, view := range views {
		receipt := receipts.Add(1)
		received.Store(receipt, view)
		message := describe(view)
		message["receipt"] = receipt
		messages = append(messages, message)
	}
	return messages, err
}

func consume(name string, message *rmq.MessageView) rmq.ConsumerResult {
	printLine(fields{"client": name, "message": describe(message)})
	time.Sleep(seconds(number(message, "workSeconds")))
	count, _ := deliveries.LoadOrStore(message.GetMessageId(), new(atomic.Int64))
	if count.(*atomic.Int64).Add(1) <= number(message, "failures") {
		return rmq.FAILURE
	}
	return rmq.SUCCESS
}

func check(name string, message *rmq.MessageView) rmq.TransactionResolution {
	printLine(fields{"client": name, "message": describe(message)})
	switch message.GetProperties()["resolution"] {
	case "commit":
		return rmq.COMMIT
	case "rollback":
		return rmq.ROLLBACK
	}
	return rmq.UNKNOWN
}

// number returns 0 for a property that is absent.
func number(message *rmq.MessageView, property string) int64 {
	value, _ := strconv.ParseInt(message.GetProperties()[property], 10, 64)
	return value
}

func seconds(count int64) time.Duration { return time.Duration(count) * time.Second }

func describe(message *rmq.MessageView) fields {
	return fields{
		"messageId":    message.GetMessageId(),
		"topic":        message.GetTopic(),
		"body":         string(message.GetBody()),
		"tag":          message.GetTag(),
		"keys":         message.GetKeys(),
		"properties":   message.GetProperties(),
		"messageGroup": message.GetMessageGroup(),
		"liteTopic":    message.GetLiteTopic(),
		"attempt":      message.GetDeliveryAttempt(),
	}
}
