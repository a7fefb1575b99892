// This file is the driver of Go's remoting client.
package main

import (
	"context"
	"errors"
	"sort"
	"strconv"
	"strings"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

// This property carries the end of a transaction from the send to its listener.
const endProperty = "end"

func init() {
	rlog.SetLogLevel("warn")
}

func credentials() primitive.Credentials {
	name, secret := login()
	return primitive.Credentials{AccessKey: name, SecretKey: secret}
}

// shardSelector chooses the same queue for a shard as the other remoting drivers do.
type shardSelector struct{ others producer.QueueSelector }

func (s shardSelector) Select(message *primitive.Message, queues []*primitive.MessageQueue, last string) *primitive.MessageQueue {
	shard, err := strconv.Atoi(message.GetShardingKey())
	if err != nil {
		return s.others.Select(message, queues, last)
	}
	sorted := append([]*primitive.MessageQueue{}, queues...)
	sort.Slice(sorted, func(i, j int) bool {
		if sorted[i].BrokerName != sorted[j].BrokerName {
			return sorted[i].BrokerName < sorted[j].BrokerName
		}
		return sorted[i].QueueId < sorted[j].QueueId
	})
	return sorted[shard%len(sorted)]
}

type transactionListener struct{}

func (transactionListener) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	end := message.GetProperty(endProperty)
	if end == "open" {
		return primitive.UnknowState
	}
	return stateOf(end == "commit")
}

func (transactionListener) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	return stateOf(ask("check", message.Body))
}

func stateOf(commits bool) primitive.LocalTransactionState {
	if commits {
		return primitive.CommitMessageState
	}
	return primitive.RollbackMessageState
}

func startProducer(own *settings) client {
	// The client has a separate kind of producer for transactions, which needs an instance of its own.
	options := func(suffix string) []producer.Option {
		return []producer.Option{
			producer.WithNameServer(strings.Split(own.Address, ";")),
			producer.WithGroupName(own.Group + suffix),
			producer.WithInstanceName(own.Instance + suffix),
			producer.WithCredentials(credentials()),
			producer.WithQueueSelector(shardSelector{producer.NewRoundRobinQueueSelector()}),
		}
	}
	plain, err := rocketmq.NewProducer(options("")...)
	must(err)
	must(plain.Start())
	transactional, err := rocketmq.NewTransactionProducer(transactionListener{}, options("-transactions")...)
	must(err)
	must(transactional.Start())
	send := func(r *request) error {
		if r.Transaction == "" {
			return errorOf(plain.SendSync(context.Background(), build(r)))
		}
		result, err := transactional.SendMessageInTransaction(context.Background(), build(r))
		if err != nil {
			return err
		}
		return errorOf(result.SendResult, nil)
	}
	return client{send, func() error { return errors.Join(plain.Shutdown(), transactional.Shutdown()) }}
}

func build(r *request) *primitive.Message {
	message := primitive.NewMessage(r.Topic, []byte(r.Name)).WithTag(r.Tag).WithKeys([]string{r.Name})
	message.WithProperty(endProperty, r.Transaction)
	if r.MessageGroup != "" {
		message.WithShardingKey(strconv.Itoa(r.Shard))
	}
	if r.DelayLevel != 0 {
		message.WithDelayTimeLevel(r.DelayLevel)
	}
	return message
}

func errorOf(result *primitive.SendResult, err error) error {
	if err == nil && result.Status != primitive.SendOK {
		return errors.New(result.String())
	}
	return err
}

func startConsumer(own *settings) client {
	options := []consumer.Option{
		consumer.WithNameServer(strings.Split(own.Address, ";")),
		consumer.WithGroupName(own.Group),
		consumer.WithInstance(own.Instance),
		consumer.WithCredentials(credentials()),
		consumer.WithConsumerOrder(own.Orderly),
	}
	failure := consumer.SuspendCurrentQueueAMoment
	if !own.Orderly {
		failure = consumer.ConsumeRetryLater
		options = append(options, consumer.WithMaxReconsumeTimes(own.Retries))
	}
	if own.FromFirst {
		options = append(options, consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset))
	}
	push, err := rocketmq.NewPushConsumer(options...)
	must(err)
	// By default, each call has exactly one message.
	consume := func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		if ask("delivery", messages[0].Body) {
			return consumer.ConsumeSuccess, nil
		}
		return failure, nil
	}
	for topic, tags := range own.Filters {
		must(push.Subscribe(topic, consumer.MessageSelector{Type: consumer.TAG, Expression: tags}, consume))
	}
	must(push.Start())
	return client{stop: push.Shutdown}
}
