// Provides a case with unique names, and with clients that are shut down when the case ends.
'use strict';

const { execFile, spawn } = require('child_process');
const { promisify } = require('util');
const readline = require('readline');
const { Consumer, Message, Producer } = require('ali-ons');
const { Failure, Inbox, require: require_, sleep } = require('./inbox');

// The longest wait for an event that has to happen. A client that misses a change notices it after 30 s.
const ARRIVAL_MS_MAX = 45_000;
// The time to wait for messages that must not arrive.
const SETTLE_MS = 2_000;
// The time in which all name servers learn of a new topic, as the client does not wait for their routes.
const ROUTE_MS = 300;
const ADMIN_MS = 3_000;
const MEMBER_STARTED = 'member started';

// The client requires an HTTP client for the discovery of name servers, but does not use it if their addresses are given.
const connection = nameServers => ({ httpclient: {}, nameSrv: nameServers.split(';') });

class Fixture {
  constructor(target, id) {
    this.target = target;
    this.name = `${id.replace('/', '-')}-${target.stamp}`;
    this.topics = 0;
    this.groups = 0;
    this.open = [];
  }

  // Shuts the clients down, the newest first.
  async close() {
    while (this.open.length > 0) await this.open.pop().close();
  }

  // --- names and topics ---

  group() {
    return `g-${this.name}-${++this.groups}`;
  }

  // Returns a new instance name. Clients with the same instance name in a process would share their connections.
  instance() {
    return `suite-${this.target.stamp}-${++this.target.instances}`;
  }

  // Creates a topic. This client fails a send if the name servers do not know the topic.
  async topic(queues) {
    const topic = `t-${this.name}-${++this.topics}`;
    const producer = await this.sender();
    await producer._mqClient.createTopic(this.target.leader, 'TBW102', {
      topicName: topic, readQueueNums: queues, writeQueueNums: queues, perm: 6, topicFilterType: 'SINGLE_TAG', topicSysFlag: 0,
      order: false,
    }, ADMIN_MS);
    await sleep(ROUTE_MS);
    return topic;
  }

  // --- sending ---

  async sender() {
    if (!this.producer) {
      this.producer = new Producer({
        ...connection(this.target.nameServers), producerGroup: `p-${this.name}`, instanceName: this.instance(),
      });
      this.producer.on('error', () => {}); // the failed send reports the error too
      this.open.push(this.producer);
      await this.producer.ready();
    }
    return this.producer;
  }

  async send(topic, key, { body = key, tag = 'Tag', properties = {}, ...fields } = {}) {
    const message = new Message(topic, tag, body);
    message.keys = [key];
    Object.assign(message, fields);
    Object.assign(message.properties, properties);
    const result = await (await this.sender()).send(message);
    require_(result.sendStatus === 'SEND_OK', `a send ended with ${result.sendStatus}`);
    return result;
  }

  // Sends messages with the keys PREFIX-0, PREFIX-1 and so on. The client uses the queues in turn.
  async sendMany(topic, prefix, count) {
    const keys = Array.from({ length: count }, (_, i) => `${prefix}-${i}`);
    for (const key of keys) await this.send(topic, key);
    return keys;
  }

  // --- consuming ---

  // Starts a push consumer that adds all messages to the inbox, and fails those that `fails` selects.
  async collect(group, topic, inbox, { filter = '*', member = '', fails = () => false, ...options } = {}) {
    const consumer = new Consumer({
      ...connection(this.target.nameServers), consumerGroup: group, instanceName: this.instance(), ...options,
    });
    consumer.on('error', error => console.error(this.name, error.message)); // the listener's exceptions are reported here too
    consumer.subscribe(topic, filter, async message => {
      if (fails(inbox.add(message, member))) throw new Error('failed for a retry');
    });
    this.open.push(consumer);
    await consumer.ready();
    return consumer;
  }

  async end(consumer) {
    this.open.splice(this.open.indexOf(consumer), 1);
    await consumer.close();
  }

  // Creates the group's retry topic before a test starts its consumers, by consuming a message in another topic. A client that
  // does not find the retry topic at its start only looks again after 30 s.
  async createRetryTopic(group) {
    const topic = await this.topic(1);
    const inbox = new Inbox();
    const consumer = await this.collect(group, topic, inbox);
    await inbox.awaitKeys(await this.sendMany(topic, 'introduction', 1), ARRIVAL_MS_MAX);
    await this.end(consumer);
  }

  // Starts a member in its own process. The caller has to kill it.
  async member(group, topic) {
    const process_ = spawn(process.execPath, [process.argv[1], 'member', this.target.nameServers, group, topic],
      { stdio: ['pipe', 'pipe', 'inherit'] });
    for await (const line of readline.createInterface({ input: process_.stdout })) {
      if (line === MEMBER_STARTED) return process_;
    }
    throw new Failure("the member's process ended while starting");
  }

  async killLeader() {
    require_(this.target.kill !== null, 'no command to kill the leader with');
    const [command, ...args] = this.target.kill.split(' ');
    const { stdout } = await promisify(execFile)(command, args);
    console.log(`     ${stdout.trim()}`);
  }
}

// Runs a group member in its own process, for the case that kills it. It runs until its standard input ends.
async function member(nameServers, group, topic) {
  const consumer = new Consumer({ ...connection(nameServers), consumerGroup: group });
  consumer.subscribe(topic, '*', async () => {});
  await consumer.ready();
  console.log(MEMBER_STARTED);
  for await (const _ of process.stdin);
  return 0;
}

module.exports = { Fixture, SETTLE_MS, ARRIVAL_MS_MAX, member };
