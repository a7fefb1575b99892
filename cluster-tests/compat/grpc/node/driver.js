// The driver of the Node.js client. cluster-tests/compat/grpc/README.md describes its requests.
'use strict';

const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const {
  ConsumeResult, FilterExpression, LitePushConsumerImpl, OffsetOption, Producer, PushConsumer, SimpleConsumer,
} = require('rocketmq-client-nodejs');
const { FilterType, TransactionResolution } = require('rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb');

/**
 * @typedef {import('rocketmq-client-nodejs').MessageView} MessageView
 * @typedef {Record<string, unknown>} Fields
 * @typedef {{
 *   id: number, op: string, client: string, access: { endpoints: string, user?: string, secret: string },
 *   topic: string, group: string, filter: string, sql: boolean,
 *   body: string, tag?: string, keys: string[], properties: Record<string, string>, messageGroup?: string, deliverAt?: number,
 *   transaction?: string, holdSeconds?: number, recallHandle: string, invisibleSeconds: number, receipt: number,
 *   priority?: number, liteTopic: string, start: { kind: string, value: number },
 * }} Request
 */

const BATCH_SIZE = 16;

/** @type {Map<string, Producer | SimpleConsumer | PushConsumer>} */
const clients = new Map();
/** @type {Map<number, MessageView>} */
const received = new Map();
/** @type {Map<string, number>} */
const deliveries = new Map();
let receipts = 0;

/** @param {Fields} line */
function printLine(line) {
  console.log(JSON.stringify(line));
}

/**
 * @param {MessageView} message
 * @returns {Fields}
 */
function describe(message) {
  const { messageId, topic, tag, keys, messageGroup, liteTopic, priority } = message;
  const properties = Object.fromEntries(message.properties);
  return {
    messageId, topic, tag, keys, properties, messageGroup, liteTopic, priority,
    body: message.body.toString(),
    attempt: message.deliveryAttempt,
  };
}

/**
 * @param {string} client
 * @param {MessageView} message
 * @returns {Promise<ConsumeResult>}
 */
async function consume(client, message) {
  printLine({ client, message: describe(message) });
  await sleep(1000 * Number(message.properties.get('workSeconds') ?? 0));
  const delivery = (deliveries.get(message.messageId) ?? 0) + 1;
  deliveries.set(message.messageId, delivery);
  return delivery <= Number(message.properties.get('failures') ?? 0) ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
}

/**
 * @param {string} client
 * @param {MessageView} message
 * @returns {Promise<number>}
 */
async function check(client, message) {
  printLine({ client, message: describe(message) });
  switch (message.properties.get('resolution')) {
    case 'commit': return TransactionResolution.COMMIT;
    case 'rollback': return TransactionResolution.ROLLBACK;
    default: return TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED;
  }
}

/**
 * @param {Request} request
 * @returns {Producer | SimpleConsumer | PushConsumer}
 */
function create({ op, client, access, topic, group, filter, sql }) {
  const login = access.user ? { sslEnabled: true, sessionCredentials: { accessKey: access.user, accessSecret: access.secret } } : {};
  const options = { endpoints: access.endpoints, namespace: '', ...login };
  if (op === 'producer') {
    return new Producer({ ...options, topic, checker: { check: message => check(client, message) } });
  }
  const subscriptions = new Map([[topic, new FilterExpression(filter, sql ? FilterType.SQL : FilterType.TAG)]]);
  const consumerOptions = { ...options, consumerGroup: group, subscriptions };
  if (op === 'simple') {
    return new SimpleConsumer(consumerOptions);
  }
  /** @type {import('rocketmq-client-nodejs').MessageListener} */
  const messageListener = { consume: message => consume(client, message) };
  if (op === 'litePush') {
    return new LitePushConsumerImpl({ ...consumerOptions, bindTopic: topic, messageListener });
  }
  return new PushConsumer({ ...consumerOptions, messageListener });
}

/**
 * @param {Request['start']} start
 * @returns {OffsetOption}
 */
function offsetOption({ kind, value }) {
  switch (kind) {
    case 'min': return OffsetOption.MIN_OFFSET;
    case 'max': return OffsetOption.MAX_OFFSET;
    case 'offset': return OffsetOption.ofOffset(value);
    case 'tail': return OffsetOption.ofTailN(value);
    default: throw new Error(`unknown start ${kind}`);
  }
}

/**
 * @param {Producer} producer
 * @param {Request} request
 * @returns {Promise<Fields>}
 */
async function send(producer, request) {
  const { topic, tag, keys, messageGroup, liteTopic, priority } = request;
  const message = {
    topic, tag, keys, messageGroup, liteTopic, priority,
    body: Buffer.from(request.body),
    properties: new Map(Object.entries(request.properties)),
    deliveryTimestamp: request.deliverAt ? new Date(1000 * request.deliverAt) : undefined,
  };
  const transaction = request.transaction ? producer.beginTransaction() : undefined;
  const { messageId, recallHandle } = await producer.send(message, transaction);
  if (transaction) {
    await sleep(1000 * (request.holdSeconds ?? 0));
    if (request.transaction === 'commit') await transaction.commit();
    if (request.transaction === 'rollback') await transaction.rollback();
  }
  return { messageId, recallHandle };
}

/**
 * @param {MessageView} message
 * @returns {Fields}
 */
function keep(message) {
  received.set(++receipts, message);
  return { ...describe(message), receipt: receipts };
}

/**
 * @param {Request} request
 * @returns {Promise<Fields>}
 */
async function serve(request) {
  const producer = /** @type {Producer} */ (clients.get(request.client));
  const consumer = /** @type {SimpleConsumer} */ (clients.get(request.client));
  const liteConsumer = /** @type {LitePushConsumerImpl} */ (clients.get(request.client));
  const message = /** @type {MessageView} */ (received.get(request.receipt));
  switch (request.op) {
    case 'producer':
    case 'simple':
    case 'litePush':
    case 'push': {
      const client = create(request);
      clients.set(request.client, client);
      await client.startup();
      return {};
    }
    case 'liteSimple':
      return { unsupported: 'The client has no lite simple consumer.' };
    case 'subscribe':
      await liteConsumer.subscribeLite(request.liteTopic);
      return {};
    case 'subscribeFrom':
      await liteConsumer.subscribeLite(request.liteTopic, offsetOption(request.start));
      return {};
    case 'unsubscribe':
      await liteConsumer.unsubscribeLite(request.liteTopic);
      return {};
    case 'send':
      return send(producer, request);
    case 'recall':
      await producer.recallMessage(request.topic, request.recallHandle);
      return {};
    case 'receive':
      return { messages: (await consumer.receive(BATCH_SIZE, 1000 * request.invisibleSeconds)).map(keep) };
    case 'ack':
      received.delete(request.receipt);
      await consumer.ack(message);
      return {};
    case 'changeInvisible':
      await consumer.changeInvisibleDuration(message, 1000 * request.invisibleSeconds);
      return {};
    case 'close':
      await clients.get(request.client)?.shutdown();
      return {};
    default:
      throw new Error(`unknown operation ${request.op}`);
  }
}

/**
 * @param {unknown} error
 * @returns {string}
 */
function explain(error) {
  return error instanceof Error && error.cause ? explain(error.cause) : String(error);
}

createInterface({ input: process.stdin })
  .on('line', async line => {
    /** @type {Request} */
    const request = JSON.parse(line);
    const result = await serve(request).catch(error => ({ error: explain(error) }));
    printLine({ ...result, id: request.id });
  })
  .on('close', () => process.exit(0));
