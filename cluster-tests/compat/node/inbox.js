// Records the messages of one or more group members, in the order of their delivery.
'use strict';

const LISTED_KEYS_MAX = 8; // limit on the number of keys in an error message
const POLL_MS = 10;

// Thrown when a case finds an unexpected result.
class Failure extends Error {}

function require_(holds, text) {
  if (!holds) throw new Failure(text);
}

const sleep = ms => new Promise(resolve => setTimeout(resolve, ms));

// Polls a condition until it is true. Returns the time that it took, in milliseconds.
async function awaitThat(ms, what, condition) {
  const start = Date.now();
  while (!(await condition())) {
    require_(Date.now() - start < ms, `waited ${ms} ms in vain for ${what}`);
    await sleep(POLL_MS);
  }
  return Date.now() - start;
}

function listKeys(keys) {
  const some = [...keys].sort();
  return some.slice(0, LISTED_KEYS_MAX).join(', ') + (some.length > LISTED_KEYS_MAX ? ', ...' : '');
}

class Inbox {
  constructor() {
    this.deliveries = [];
  }

  add(message, member) {
    const { topic, msgId, queueId, queueOffset, reconsumeTimes, tags, keys, properties, storeTimestamp } = message;
    const delivery = {
      key: message.body.toString(), topic, msgId, queueId: Number(queueId), queueOffset: Number(queueOffset), reconsumeTimes,
      tags, keys, properties: { ...properties }, storeMs: Number(storeTimestamp), at: Date.now(), member,
    };
    this.deliveries.push(delivery);
    return delivery;
  }

  times() {
    const times = new Map();
    for (const { key } of this.deliveries) times.set(key, (times.get(key) || 0) + 1);
    return times;
  }

  // Returns the number of deliveries that were duplicates.
  duplicates() {
    return this.deliveries.length - this.times().size;
  }

  missing(wanted) {
    const times = this.times();
    return wanted.filter(key => !times.has(key));
  }

  // Waits until each of these keys has arrived at least once.
  async awaitKeys(wanted, ms) {
    const deadline = Date.now() + ms;
    while (this.missing(wanted).length > 0 && Date.now() < deadline) await sleep(POLL_MS);
    const missing = this.missing(wanted);
    require_(missing.length === 0,
      `${missing.length} of ${wanted.length} messages did not arrive within ${ms} ms: ${listKeys(missing)}`);
  }

  // Requires that each of these keys has arrived exactly once, and no other key.
  requireExactly(wanted) {
    const times = this.times();
    const want = new Set(wanted);
    const foreign = [...times.keys()].filter(key => !want.has(key));
    require_(foreign.length === 0, `${foreign.length} messages that should not arrive did: ${listKeys(foreign)}`);
    const repeated = [...times].filter(([, n]) => n > 1).map(([key, n]) => `${key} x${n}`);
    require_(repeated.length === 0, `${repeated.length} messages arrived more than once: ${listKeys(repeated)}`);
    require_(times.size === want.size, `${times.size} messages of ${want.size} arrived`);
  }
}

module.exports = { Failure, Inbox, awaitThat, require: require_, sleep };
