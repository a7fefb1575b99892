// The cases of scripts/compat/secure-clients for the Go client. Arguments: name servers, a prefix, and the cases, which run at the same
// time. A case uses the existing topic PREFIX-CASE and groups of the same name, and prints "ok CASE" or "failed CASE REASON".
// RAFTMQ_CLIENT_TOKEN (NAME:SECRET) has the credentials, and RAFTMQ_CLIENT_CA_FILE turns TLS on.
package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

const (
	messages = 16
	// A consumer may need a route refresh (30 s) and a rebalance (20 s) to find its retry topic.
	longestWait = 90 * time.Second
	// Consumers subscribe to this tag, which the message that created the topic does not have.
	tag = "case"
)

var cases = map[string]func(*fixture){
	"transactions": transactions,
	"retries":      retries,
	"orderly":      orderly,
	"requests":     requests,
	"traces":       traces,
	"send":         func(f *fixture) { send(f.producer("producer"), f.message("one")) },
}

func main() {
	if len(os.Args) < 4 {
		fmt.Fprintln(os.Stderr, "usage: cases NAMESRV PREFIX CASE...")
		os.Exit(2)
	}
	names := os.Args[3:]
	results := make(chan bool)
	for _, name := range names {
		go func() {
			results <- run(name, &fixture{nameServers: strings.Split(os.Args[1], ";"), topic: os.Args[2] + "-" + name})
		}()
	}
	code := 0
	for range names {
		if !<-results {
			code = 1
		}
	}
	os.Exit(code)
}

// run reports a panic as the failure of the case.
func run(name string, f *fixture) (passed bool) {
	defer func() {
		if reason := recover(); reason != nil {
			fmt.Println("failed", name, strings.ReplaceAll(fmt.Sprint(reason), "\n", " "))
		}
	}()
	require(cases[name] != nil, "unknown case")
	cases[name](f)
	fmt.Println("ok", name)
	return true
}

// transactions has the producer end two transactions itself, and two more when the broker checks back.
func transactions(f *fixture) {
	p, err := rocketmq.NewTransactionProducer(f, f.producerOptions("producer")...)
	must(err)
	must(p.Start())
	f.consume(f.record)
	for _, body := range []string{"rollback-now", "commit-now", "rollback-later", "commit-later"} {
		result, err := p.SendMessageInTransaction(context.Background(), f.message(body))
		must(err)
		require(result.Status == primitive.SendOK, "send status %d", result.Status)
	}
	events := f.await("checked rollback-later", "checked commit-later", "commit-now", "commit-later")
	require(!slices.Contains(events, "rollback-now") && !slices.Contains(events, "rollback-later"), "received %q", events)
}

func (f *fixture) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	if strings.HasSuffix(string(message.Body), "-later") {
		return primitive.UnkonwnState
	}
	return outcome(message.Body)
}

func (f *fixture) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	f.add("checked " + string(message.Body))
	return outcome(message.Body)
}

func outcome(body []byte) primitive.LocalTransactionState {
	if strings.HasPrefix(string(body), "commit") {
		return primitive.CommitMessageState
	}
	return primitive.RollbackMessageState
}

// retries has the consumer send a message back twice. Only a message from the retry topic has the property RETRY_TOPIC.
func retries(f *fixture) {
	f.consume(func(ctx context.Context, message *primitive.MessageExt) consumer.ConsumeResult {
		f.add(fmt.Sprint(message.ReconsumeTimes, " ", message.GetProperty(primitive.PropertyRetryTopic)))
		if message.ReconsumeTimes >= 2 {
			return consumer.ConsumeSuccess
		}
		concurrently, _ := primitive.GetConcurrentlyCtx(ctx)
		concurrently.DelayLevelWhenNextConsume = 1
		return consumer.ConsumeRetryLater
	})
	send(f.producer("producer"), f.message("retried"))
	f.await("1 "+f.topic, "2 "+f.topic)
}

func orderly(f *fixture) {
	p := f.producer("producer", producer.WithQueueSelector(producer.NewHashQueueSelector()))
	for _, body := range bodies() {
		send(p, f.message(body).WithShardingKey("one queue"))
	}
	f.consume(f.record, consumer.WithConsumerOrder(true))
	events := f.await(bodies()...)
	require(slices.Equal(events, bodies()), "received %q", events)
}

func requests(f *fixture) {
	replier := f.producer("replier")
	f.consume(func(ctx context.Context, request *primitive.MessageExt) consumer.ConsumeResult {
		// CreateReplyMessage of this client mistakes the body for properties, so the body is set afterwards.
		reply, err := consumer.CreateReplyMessage(request, nil)
		if err == nil {
			reply.Body = []byte("re: " + string(request.Body))
			_, err = replier.SendSync(ctx, reply)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "no reply was sent:", err)
		}
		return consumer.ConsumeSuccess
	})
	requester := f.producer("producer")
	// A reply reaches this client only after a heartbeat, which it sends every 30 s, and only to brokers that it has used.
	for deadline := time.Now().Add(longestWait); ; time.Sleep(time.Second) {
		_, err := requester.Request(context.Background(), 2*time.Second, f.message("first"))
		if err == nil {
			break
		}
		require(time.Now().Before(deadline), "%v", err)
	}
	for _, body := range bodies() {
		reply, err := requester.Request(context.Background(), longestWait, f.message(body))
		must(err)
		require(string(reply.Body) == "re: "+body, "%s was answered with %s", body, reply.Body)
	}
}

// traces only causes traces. The script looks for them, as this account may not read them.
func traces(f *fixture) {
	config := &primitive.TraceConfig{Access: primitive.Local, NamesrvAddrs: f.nameServers, Credentials: credentials()}
	f.consume(f.record, consumer.WithTrace(config))
	send(f.producer("producer", producer.WithTrace(config)), f.message("traced"))
	f.await("traced")
	time.Sleep(5 * time.Second) // The client sends traces in the background.
}

// fixture creates the clients of one case, and collects the events that the case waits for.
type fixture struct {
	nameServers []string
	topic       string
	mutex       sync.Mutex
	events      []string
}

func credentials() primitive.Credentials {
	name, secret, _ := strings.Cut(os.Getenv("RAFTMQ_CLIENT_TOKEN"), ":")
	return primitive.Credentials{AccessKey: name, SecretKey: secret}
}

// usesTLS is the same for all clients, as WithTls changes a setting that the whole process shares.
func usesTLS() bool { return os.Getenv("RAFTMQ_CLIENT_CA_FILE") != "" }

func (f *fixture) producerOptions(role string) []producer.Option {
	return []producer.Option{producer.WithNsResolver(primitive.NewPassthroughResolver(f.nameServers)),
		producer.WithGroupName(f.topic), producer.WithInstanceName(f.topic + "-" + role),
		producer.WithCredentials(credentials()), producer.WithTls(usesTLS())}
}

func (f *fixture) producer(role string, more ...producer.Option) rocketmq.Producer {
	p, err := rocketmq.NewProducer(append(f.producerOptions(role), more...)...)
	must(err)
	must(p.Start())
	return p
}

func (f *fixture) consume(listener func(context.Context, *primitive.MessageExt) consumer.ConsumeResult, more ...consumer.Option) {
	options := []consumer.Option{consumer.WithNsResolver(primitive.NewPassthroughResolver(f.nameServers)),
		consumer.WithGroupName(f.topic), consumer.WithInstance(f.topic + "-consumer"),
		consumer.WithCredentials(credentials()), consumer.WithTls(usesTLS())}
	c, err := rocketmq.NewPushConsumer(append(options, more...)...)
	must(err)
	// The default batch has one message.
	must(c.Subscribe(f.topic, consumer.MessageSelector{Type: consumer.TAG, Expression: tag},
		func(ctx context.Context, batch ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
			return listener(ctx, batch[0]), nil
		}))
	must(c.Start())
}

func (f *fixture) message(body string) *primitive.Message {
	return primitive.NewMessage(f.topic, []byte(body)).WithTag(tag)
}

func (f *fixture) record(_ context.Context, message *primitive.MessageExt) consumer.ConsumeResult {
	f.add(string(message.Body))
	return consumer.ConsumeSuccess
}

func (f *fixture) add(event string) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	f.events = append(f.events, event)
}

// await returns all events once the expected ones are among them.
func (f *fixture) await(expected ...string) []string {
	for deadline := time.Now().Add(longestWait); ; time.Sleep(100 * time.Millisecond) {
		f.mutex.Lock()
		events := slices.Clone(f.events)
		f.mutex.Unlock()
		if !slices.ContainsFunc(expected, func(event string) bool { return !slices.Contains(events, event) }) {
			return events
		}
		require(time.Now().Before(deadline), "waited in vain for %q, received %q", expected, events)
	}
}

func bodies() []string {
	all := make([]string, messages)
	for i := range all {
		all[i] = fmt.Sprintf("message-%d", i)
	}
	return all
}

func send(p rocketmq.Producer, message *primitive.Message) {
	result, err := p.SendSync(context.Background(), message)
	must(err)
	require(result.Status == primitive.SendOK, "send status %d", result.Status)
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func require(condition bool, format string, arguments ...any) {
	if !condition {
		panic(fmt.Sprintf(format, arguments...))
	}
}
