// The cases by their ids. Each has its own topics and groups, and returns a description of the result.
'use strict';

const { SETTLE_MS, ARRIVAL_MS_MAX } = require('./fixture');
const { Inbox, awaitThat, require: require_, sleep } = require('./inbox');

const QUEUES = 4;
// The largest allowed deviations of a delay, measured by the broker's store time: times are rounded, and the machine may be busy.
const EARLY_MS_MAX = 1_100;
const LATE_MS_MAX = 6_000;
const LEVEL_MS = [1_000, 5_000, 10_000];
const WAKE_UP_MS_MAX = 500; // without the wake-up, a broker checks a waiting pull only every 5 s
const DEAD_LETTER_MS_MAX = 10_000; // the longest time for a dead letter to arrive
const FAILOVER_MS_MAX = 75_000; // the longest wait for the client to use the new leader, as it refreshes routes every 30 s
const COMMIT_MS = 6_000; // the client's interval for committing offsets, and one second more

const median = numbers => [...numbers].sort((a, b) => a - b)[Math.floor(numbers.length / 2)];
const numbered = (prefix, count) => Array.from({ length: count }, (_, i) => `${prefix}-${i}`);

// --- sending ---

async function asynchronous(f) {
  const topic = await f.topic(QUEUES);
  const inbox = new Inbox();
  await f.collect(f.group(), topic, inbox);
  const keys = numbered('k', 200);
  const sent = await Promise.all(keys.map(key => f.send(topic, key)));
  await inbox.awaitKeys(keys, ARRIVAL_MS_MAX);
  inbox.requireExactly(keys);
  const ids = new Set(inbox.deliveries.map(d => d.msgId));
  require_(sent.every(result => ids.has(result.msgId)), 'the ids sent and received differ');
  return '200 at once, each acknowledged and received once';
}

async function byKey(f) {
  const topic = await f.topic(QUEUES);
  const inbox = new Inbox();
  await f.collect(f.group(), topic, inbox);
  // For keys of queue 0 the client uses all queues in turn. These two keys belong to other queues.
  for (let i = 0; i < 50; i++) {
    for (const shardingKey of ['one', 'four']) await f.send(topic, `${shardingKey}-${i}`, { shardingKey });
  }
  for (const shardingKey of ['one', 'four']) {
    await inbox.awaitKeys(numbered(shardingKey, 50), ARRIVAL_MS_MAX);
    const own = inbox.deliveries.filter(d => d.properties.__SHARDING_KEY === shardingKey);
    const queues = new Set(own.map(d => d.queueId));
    require_(queues.size === 1, `key ${shardingKey} went to the queues ${[...queues]}`);
    require_(own.map(d => d.key).join() === numbered(shardingKey, 50).join(), `key ${shardingKey} arrived out of order`);
  }
  return '2 keys of 50 messages, each key in one queue and in order';
}

async function content(f) {
  const topic = await f.topic(QUEUES);
  const inbox = new Inbox();
  await f.collect(f.group(), topic, inbox);
  const body = 'a text that the client compresses, ü 中 \u{1F680}; '.repeat(1_000);
  const sent = await f.send(topic, 'k', { body, properties: { number: 'ü 中' } });
  await inbox.awaitKeys([body], ARRIVAL_MS_MAX);
  const [d] = inbox.deliveries;
  require_(d.msgId === sent.msgId && d.tags === 'Tag' && d.keys === 'k' && d.properties.number === 'ü 中',
    `sent ${sent.msgId}, received ${d.msgId}, ${d.tags}, ${d.keys}, ${d.properties.number}`);
  return `a body of ${Buffer.byteLength(body)} bytes with tag, keys and property`;
}

// --- groups ---

// Rounds finds the queues of each member: it sends one message to each queue and records who gets it, as the client does not
// report its queues.
class Rounds {
  constructor(f, topic, queues, inbox) {
    Object.assign(this, { f, topic, queues, inbox, count: 0, keys: [] });
  }

  async round() {
    const keys = await this.f.sendMany(this.topic, `round${++this.count}`, this.queues);
    this.keys.push(...keys);
    return keys;
  }

  async sizes() {
    const keys = await this.round();
    await this.inbox.awaitKeys(keys, ARRIVAL_MS_MAX);
    const shares = new Map();
    for (const { key, member, queueId } of this.inbox.deliveries) {
      if (keys.includes(key)) shares.set(member, (shares.get(member) || new Set()).add(queueId));
    }
    return [...shares.values()].map(queues => queues.size).sort();
  }

  awaitShares(what, ...sizes) {
    return awaitThat(ARRIVAL_MS_MAX, what, async () => {
      await sleep(200);
      return (await this.sizes()).join() === sizes.join();
    });
  }

  // Returns true if another member has half of the queues, so that their messages do not arrive here.
  async hasOtherMember() {
    const keys = await this.round();
    await sleep(500);
    return this.inbox.missing(keys).length === this.queues / 2;
  }
}

async function joinLeave(f) {
  const topic = await f.topic(8);
  const [group, inbox] = [f.group(), new Inbox()];
  const rounds = new Rounds(f, topic, 8, inbox);
  await f.collect(group, topic, inbox, { member: 'a' });
  await rounds.awaitShares('the only member to get all queues', 8);
  const other = await f.collect(group, topic, inbox, { member: 'b' });
  const join = await rounds.awaitShares('two members to share the queues', 4, 4);
  await f.end(other);
  const leave = await rounds.awaitShares('the remaining member to get all queues', 8);
  await inbox.awaitKeys(rounds.keys, ARRIVAL_MS_MAX);
  return `shared within ${join} ms, taken over within ${leave} ms`;
}

async function crash(f) {
  const topic = await f.topic(8);
  const [group, inbox] = [f.group(), new Inbox()];
  const rounds = new Rounds(f, topic, 8, inbox);
  await f.collect(group, topic, inbox, { member: 'a' });
  await rounds.awaitShares('the only member to get all queues', 8);
  const process_ = await f.member(group, topic);
  try {
    await awaitThat(ARRIVAL_MS_MAX, 'the other member to have queues', () => rounds.hasOtherMember());
  } finally {
    process_.kill('SIGKILL');
  }
  const took = await rounds.awaitShares('the remaining member to get all queues', 8);
  return `taken over within ${took} ms`;
}

// --- consuming ---

async function push(f) {
  const topic = await f.topic(8);
  const inbox = new Inbox();
  await f.collect(f.group(), topic, inbox);
  const keys = numbered('k', 400);
  const sent = new Map();
  for (const key of keys) sent.set(key, await f.send(topic, key, { properties: { number: key } }));
  await inbox.awaitKeys(keys, ARRIVAL_MS_MAX);
  await sleep(SETTLE_MS);
  inbox.requireExactly(keys);
  for (const d of inbox.deliveries) {
    const s = sent.get(d.key);
    require_(d.msgId === s.msgId && d.queueOffset === Number(s.queueOffset) && d.queueId === Number(s.messageQueue.queueId) &&
      d.topic === topic && d.tags === 'Tag' && d.keys === d.key && d.properties.number === d.key && d.reconsumeTimes === 0,
    `sent ${JSON.stringify(s)}, received ${JSON.stringify(d)}`);
  }
  return '400 messages of 8 queues, each received once and unchanged';
}

async function wakeUp(f) {
  const topic = await f.topic(1);
  const inbox = new Inbox();
  await f.collect(f.group(), topic, inbox);
  await inbox.awaitKeys(await f.sendMany(topic, 'first', 1), ARRIVAL_MS_MAX);
  const took = [];
  for (const key of numbered('k', 20)) {
    await sleep(100);
    const start = Date.now();
    await f.send(topic, key);
    await inbox.awaitKeys([key], ARRIVAL_MS_MAX);
    took.push(inbox.deliveries.find(d => d.key === key).at - start);
  }
  require_(median(took) < WAKE_UP_MS_MAX, `median from send to listener ${median(took)} ms`);
  return `median from send to listener ${median(took)} ms`;
}

async function tags(f) {
  const topic = await f.topic(QUEUES);
  const [two, all] = [new Inbox(), new Inbox()];
  await f.collect(f.group(), topic, two, { filter: 'TagA || TagC' });
  await f.collect(f.group(), topic, all);
  const keys = numbered('k', 90);
  for (const [i, key] of keys.entries()) await f.send(topic, key, { tag: ['TagA', 'TagB', 'TagC'][i % 3] });
  const wanted = keys.filter((_, i) => i % 3 !== 1);
  await all.awaitKeys(keys, ARRIVAL_MS_MAX);
  await two.awaitKeys(wanted, ARRIVAL_MS_MAX);
  await sleep(SETTLE_MS);
  two.requireExactly(wanted);
  all.requireExactly(keys);
  return 'two tags of three, and all';
}

async function sqlPush(f) {
  const topic = await f.topic(QUEUES);
  const inbox = new Inbox();
  const subString = "a BETWEEN 5 AND 20 AND region IN ('x', 'z') AND even IS NULL";
  await f.collect(f.group(), topic, inbox, { filter: { expressionType: 'SQL92', subString } });
  const wanted = [];
  for (let i = 0; i < 30; i++) {
    const properties = { a: String(i), region: ['x', 'y', 'z'][i % 3] };
    if (i % 2 === 0) properties.even = 'yes';
    await f.send(topic, `k-${i}`, { properties });
    if (i >= 5 && i <= 20 && i % 3 !== 1 && i % 2 === 1) wanted.push(`k-${i}`);
  }
  await inbox.awaitKeys(wanted, ARRIVAL_MS_MAX);
  await sleep(SETTLE_MS);
  inbox.requireExactly(wanted);
  return `${wanted.length} of 30 messages passed`;
}

// from checks the start of a new group. It starts with the first message of its topic if that still exists, whatever the client
// requests.
const from = consumeFromWhere => async f => {
  const topic = await f.topic(QUEUES);
  const inbox = new Inbox();
  const keys = await f.sendMany(topic, 'before', 40);
  await f.collect(f.group(), topic, inbox, { consumeFromWhere });
  await inbox.awaitKeys(keys, ARRIVAL_MS_MAX);
  keys.push(...await f.sendMany(topic, 'after', 40));
  await inbox.awaitKeys(keys, ARRIVAL_MS_MAX);
  inbox.requireExactly(keys);
  return 'received all from the first message on';
};

// Checks that a member continues where the previous one has stopped: it gets the messages sent meanwhile, and none of the others
// again. `join` starts a member, which needs `settleMs` until it receives new messages.
async function checkTakeover(f, topic, join, before, meanwhileCount, settleMs = 0) {
  const [first, second] = [new Inbox(), new Inbox()];
  const consumer = await join(first);
  await sleep(settleMs);
  await first.awaitKeys(await f.sendMany(topic, 'k', before), ARRIVAL_MS_MAX);
  await sleep(COMMIT_MS);
  await f.end(consumer);
  const meanwhile = await f.sendMany(topic, 'meanwhile', meanwhileCount);
  await join(second);
  await second.awaitKeys(meanwhile, ARRIVAL_MS_MAX);
  await sleep(SETTLE_MS);
  second.requireExactly(meanwhile);
}

async function restart(f) {
  const [topic, group] = [await f.topic(QUEUES), f.group()];
  await checkTakeover(f, topic, inbox => f.collect(group, topic, inbox), 100, 40);
  return 'received the messages sent meanwhile, and none twice';
}

// --- retries and delays ---

// Requires that a message arrived with the reconsume counts 0, 1 and so on, unchanged and after the right delays.
function requireRetries(inbox, topic, sent, delays) {
  const tries = inbox.deliveries;
  require_(tries.length === delays.length + 1, `the message arrived ${tries.length} times instead of ${delays.length + 1}`);
  const seen = [];
  tries.forEach((d, i) => {
    require_(d.reconsumeTimes === i, `attempt ${i} has reconsumeTimes ${d.reconsumeTimes}`);
    require_(d.topic === topic, `attempt ${i} has the topic ${d.topic}`);
    // This client reports the id of the stored copy, and the id of the original in a property.
    require_(i === 0 || d.properties.ORIGIN_MESSAGE_ID, `attempt ${i} has no origin id`);
    if (i === 0) return require_(d.msgId === sent.msgId, `sent with the id ${sent.msgId}, received with ${d.msgId}`);
    const delay = d.storeMs - tries[i - 1].at;
    require_(delay > delays[i - 1] - EARLY_MS_MAX && delay < delays[i - 1] + LATE_MS_MAX,
      `attempt ${i} was due after ${delay} ms instead of ${delays[i - 1]}`);
    seen.push(delay);
  });
  return seen.join(', ');
}

async function growingDelay(f) {
  const topic = await f.topic(1);
  const [group, inbox] = [f.group(), new Inbox()];
  await f.createRetryTopic(group);
  await f.collect(group, topic, inbox, { fails: d => d.reconsumeTimes < 2 });
  const sent = await f.send(topic, 'k');
  await awaitThat(40_000 + ARRIVAL_MS_MAX, 'three attempts', () => inbox.deliveries.length >= 3);
  return `retried after ${requireRetries(inbox, topic, sent, [10_000, 30_000])} ms, the same message with reconsumeTimes 1, 2`;
}

async function deadLetter(f) {
  const topic = await f.topic(1);
  const [group, inbox, dead] = [f.group(), new Inbox(), new Inbox()];
  await f.createRetryTopic(group);
  await f.collect(group, topic, inbox, { fails: () => true, maxReconsumeTimes: 1 });
  const sent = await f.send(topic, 'k');
  await awaitThat(10_000 + ARRIVAL_MS_MAX, 'two attempts', () => inbox.deliveries.length >= 2);
  requireRetries(inbox, topic, sent, [10_000]);
  await sleep(SETTLE_MS); // the client looks for a missing topic only every 30 s
  await f.collect(f.group(), `%DLQ%${group}`, dead);
  await dead.awaitKeys(['k'], DEAD_LETTER_MS_MAX);
  dead.requireExactly(['k']);
  require_(inbox.deliveries.length === 2, `the message arrived ${inbox.deliveries.length} times instead of 2`);
  return 'two attempts with one retry allowed, then a dead letter';
}

async function levels(f) {
  const topic = await f.topic(QUEUES);
  const inbox = new Inbox();
  await f.collect(f.group(), topic, inbox);
  const due = new Map();
  for (const [i, key] of numbered('k', 60).entries()) {
    due.set(key, Date.now() + LEVEL_MS[i % 3]);
    await f.send(topic, key, { delayTimeLevel: i % 3 + 1 });
  }
  await inbox.awaitKeys([...due.keys()], ARRIVAL_MS_MAX);
  await sleep(SETTLE_MS);
  inbox.requireExactly([...due.keys()]);
  const late = inbox.deliveries.map(d => d.storeMs - due.get(d.key));
  const [earliest, latest] = [Math.min(...late), Math.max(...late)];
  require_(earliest > -EARLY_MS_MAX && latest < LATE_MS_MAX, `in the topic from ${earliest} to ${latest} ms after they were due`);
  return `60 messages, each once, in the topic ${earliest} to ${latest} ms after they were due, median ${median(late)} ms`;
}

// --- broadcast ---

async function broadcast(f) {
  const topic = await f.topic(QUEUES);
  const [group, inboxes] = [f.group(), [new Inbox(), new Inbox()]];
  // A member of a new group starts at the end of each queue, after it has asked for this offset.
  for (const inbox of inboxes) await f.collect(group, topic, inbox, { isBroadcast: true });
  await sleep(SETTLE_MS);
  const keys = await f.sendMany(topic, 'k', 100);
  for (const inbox of inboxes) await inbox.awaitKeys(keys, ARRIVAL_MS_MAX);
  await sleep(SETTLE_MS);
  for (const inbox of inboxes) inbox.requireExactly(keys);
  return '100 messages at each of two members';
}

async function broadcastRestart(f) {
  const [topic, group] = [await f.topic(QUEUES), f.group()];
  const options = { isBroadcast: true, persistent: true, instanceName: f.instance() };
  await checkTakeover(f, topic, inbox => f.collect(group, topic, inbox, options), 60, 20, SETTLE_MS);
  return 'the restarted member continues at its local offsets';
}

// --- the leader is killed ---

async function failover(f) {
  const topic = await f.topic(QUEUES);
  const [group, inbox, restarted] = [f.group(), new Inbox(), new Inbox()];
  const consumer = await f.collect(group, topic, inbox);
  const acknowledged = await f.sendMany(topic, 'before', 100);
  await f.killLeader();
  const deadline = Date.now() + FAILOVER_MS_MAX;
  for (let i = 0; acknowledged.length < 200; i++) {
    require_(Date.now() < deadline, `after ${FAILOVER_MS_MAX} ms only ${acknowledged.length - 100} sends were acknowledged`);
    try {
      await f.send(topic, `after-${i}`);
      acknowledged.push(`after-${i}`);
    } catch (error) {
      await sleep(200);
    }
  }
  await inbox.awaitKeys(acknowledged, FAILOVER_MS_MAX);
  await sleep(COMMIT_MS);
  await f.end(consumer);
  await f.collect(group, topic, restarted);
  await sleep(2 * SETTLE_MS);
  require_(restarted.deliveries.length === 0, `a member that started later got ${restarted.deliveries.length} messages again`);
  return `${acknowledged.length} acknowledged, all received, ${inbox.duplicates()} duplicates, offsets kept`;
}

const cases = {
  'send/async': asynchronous,
  'send/by-key': byKey,
  'send/content': content,
  'groups/join-leave': joinLeave,
  'groups/crash': crash,
  'pull/push': push,
  'pull/wake-up': wakeUp,
  'filter/tags': tags,
  'filter/sql-push': sqlPush,
  'offsets/first': from('CONSUME_FROM_FIRST_OFFSET'),
  'offsets/last': from('CONSUME_FROM_LAST_OFFSET'),
  'offsets/restart': restart,
  'retry/growing-delay': growingDelay,
  'retry/dead-letter': deadLetter,
  'delay/levels': levels,
  'broadcast/all': broadcast,
  'broadcast/restart': broadcastRestart,
  'failover/concurrent': failover,
};

module.exports = { cases };
