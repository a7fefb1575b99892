// This file is the driver of Go's gRPC client.
package main

import (
	"context"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

func configOf(own *settings) *rmq.Config {
	name, secret := login()
	return &rmq.Config{Endpoint: own.Address, Credentials: &credentials.SessionCredentials{AccessKey: name, AccessSecret: secret}}
}

func startProducer(own *settings) client {
	check := func(message *rmq.MessageView) rmq.TransactionResolution {
		if ask("check", message.GetBody()) {
			return rmq.COMMIT
		}
		return rmq.ROLLBACK
	}
	checker := rmq.WithTransactionChecker(&rmq.TransactionChecker{Check: check})
	producer, err := rmq.NewProducer(configOf(own), rmq.WithTopics(own.Topics...), checker)
	must(err)
	must(producer.Start())
	return client{func(r *request) error { return send(producer, r) }, producer.GracefulStop}
}

func send(producer rmq.Producer, r *request) error {
	message := &rmq.Message{Topic: r.Topic, Body: []byte(r.Name)}
	message.SetTag(r.Tag)
	message.SetKeys(r.Name)
	if r.MessageGroup != "" {
		message.SetMessageGroup(r.MessageGroup)
	}
	if r.DeliverAtMs != 0 {
		message.SetDelayTimestamp(time.UnixMilli(r.DeliverAtMs))
	}
	if r.Transaction == "" {
		_, err := producer.Send(context.Background(), message)
		return err
	}
	transaction := producer.BeginTransaction()
	_, err := producer.SendWithTransaction(context.Background(), message, transaction)
	if err != nil || r.Transaction == "open" {
		return err
	}
	if r.Transaction == "commit" {
		return transaction.Commit()
	}
	return transaction.RollBack()
}

func startConsumer(own *settings) client {
	filters := map[string]*rmq.FilterExpression{}
	for topic, tags := range own.Filters {
		filters[topic] = rmq.NewFilterExpression(tags)
	}
	consume := func(message *rmq.MessageView) rmq.ConsumerResult {
		if ask("delivery", message.GetBody()) {
			return rmq.SUCCESS
		}
		return rmq.FAILURE
	}
	config := configOf(own)
	config.ConsumerGroup = own.Group
	listener := rmq.WithPushMessageListener(&rmq.FuncMessageListener{Consume: consume})
	consumer, err := rmq.NewPushConsumer(config, rmq.WithPushSubscriptionExpressions(filters), listener)
	must(err)
	must(consumer.Start())
	return client{stop: consumer.GracefulStop}
}
