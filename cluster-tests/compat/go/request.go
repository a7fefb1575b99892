package main

// Cases for requests between clients: a message that asks for a reply, and the reply through the broker.

import (
	"context"
	"fmt"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

const (
	requests       = 20
	requestTimeout = 2 * time.Second
)

func init() {
	cases["requests/replied"] = requestsReplied
	cases["requests/timeout"] = requestsTimeout
}

func (f *fixture) requester() rocketmq.Producer {
	p, err := rocketmq.NewProducer(producer.WithNsResolver(f.resolver()), producer.WithGroupName(f.group()),
		producer.WithInstanceName(f.instance()))
	must(err, "producer")
	must(p.Start(), "producer start")
	f.closeLater(func() { _ = p.Shutdown() })
	return p
}

func requestsReplied(f *fixture) string {
	topic := f.topic(4)
	replier := f.requester()
	f.push(f.group(), topic, byTags("*"), func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		for _, request := range messages {
			// CreateReplyMessage of this client mistakes the body for properties, so the body is set afterwards.
			reply, err := consumer.CreateReplyMessage(request, nil)
			if err == nil {
				reply.Body = []byte("re: " + string(request.Body))
				_, err = replier.SendSync(context.Background(), reply)
			}
			if err != nil {
				return consumer.ConsumeRetryLater, err
			}
		}
		return consumer.ConsumeSuccess, nil
	})
	asker := f.requester()
	for i := range requests {
		text := fmt.Sprintf("request-%d", i)
		reply, err := asker.Request(context.Background(), arrivalTimeout, newMessage(topic, "", text))
		must(err, text)
		require(string(reply.Body) == "re: "+text, "%s was answered with '%s'", text, reply.Body)
	}
	return fmt.Sprintf("%d requests, each answered with its own reply", requests)
}

func requestsTimeout(f *fixture) string {
	topic := f.topic(1)
	began := time.Now()
	_, err := f.requester().Request(context.Background(), requestTimeout, newMessage(topic, "", "anybody"))
	require(err != nil, "a request that nobody consumes was answered")
	return fmt.Sprintf("timed out after %d ms", time.Since(began).Milliseconds())
}
