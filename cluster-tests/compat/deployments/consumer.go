// Command consumer is a consumer of scripts/check/deployments, which describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	// With TLS, the client cannot use a list of endpoints.
	rmq.EnableSsl = false
	config := &rmq.Config{Endpoint: os.Args[1], ConsumerGroup: os.Args[2], Credentials: &credentials.SessionCredentials{}}
	subscriptions := map[string]*rmq.FilterExpression{}
	for _, topic := range strings.Split(os.Args[4], ",") {
		subscriptions[topic] = rmq.NewFilterExpression(os.Args[3])
	}
	consume := func(message *rmq.MessageView) rmq.ConsumerResult {
		body := string(message.GetBody())
		fmt.Println("got", time.Now().UnixMilli(), body)
		if strings.HasSuffix(config.ConsumerGroup, "-canary") && strings.HasSuffix(body, "7") {
			return rmq.FAILURE
		}
		return rmq.SUCCESS
	}
	consumer, err := rmq.NewPushConsumer(config,
		rmq.WithPushSubscriptionExpressions(subscriptions),
		rmq.WithPushMessageListener(&rmq.FuncMessageListener{Consume: consume}))
	if err != nil {
		log.Fatal(err)
	}
	if err := consumer.Start(); err != nil {
		log.Fatal(err)
	}
	fmt.Println("started", time.Now().UnixMilli())
	<-ctx.Done()
	if err := consumer.GracefulStop(); err != nil {
		log.Fatal(err)
	}
}
