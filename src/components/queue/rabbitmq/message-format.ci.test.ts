/** Tests how RabbitMQ messages from other programs are parsed and republished. */
import type { Message } from 'amqplib'
import { expect, it } from 'vitest'
import { messageFrom, republishProperties } from './message-format.ts'

const topic = { partitions: 1 }

const size = (value: unknown): number => Buffer.byteLength(JSON.stringify(value))
const sentOn = (headers: Readonly<Record<string, unknown>>): Message => {
  const raw = { content: Buffer.from('1'), fields: {}, properties: { messageId: 'a', headers: { 'headrace:key': 'k', ...headers } } }
  return { ...raw, properties: republishProperties(raw as unknown as Message, {}) } as unknown as Message
}

it('republishes a message whose headers are too large to encode, and the consumer marks it as malformed', () => {
  const long = { 'headrace:published-at': '€'.repeat(40_000) }
  const trace = { 'x-exception-stacktrace': 'at a line\n'.repeat(11_000) }
  const many = Object.fromEntries(Array.from({ length: 900 }, (_, index) => [`h${index}`, 'x'.repeat(100)]))
  for (const headers of [trace, many, long, { ...many, ...trace }]) {
    const message = sentOn(headers)
    expect(size(message.properties.headers)).toBeLessThan(60_000)
    expect(messageFrom(message, 0, topic, 1)).toMatchObject({ id: 'a', key: 'k', malformed: 'The headers have more than 16384 bytes.' })
  }
  const other = sentOn({ id: 17, ...many })
  expect(messageFrom({ ...other, properties: { ...other.properties, messageId: '' } }, 0, topic, 1).id).toBe('17')
  const key = sentOn({ 'headrace:key': 'k'.repeat(70_000) })
  expect(messageFrom(key, 0, topic, 1).malformed).toMatch(/^The header headrace:key must be a string of up to/)
  // AMQP tables and byte arrays are not passed to handlers as headers, so their size does not make a message malformed.
  const bytes = { a: 1, b: true, c: Buffer.alloc(60_000) }
  expect(sentOn(bytes).properties.headers).toEqual({ 'headrace:key': 'k', ...bytes })
  expect(messageFrom(sentOn({ ...bytes, d: bytes.c }), 0, topic, 1)).toMatchObject({ headers: { a: '1', b: 'true' }, malformed: null })
  const tables = { a: '1', t: { b: 'x'.repeat(100_000) } }
  expect(messageFrom(sentOn(tables), 0, topic, 1)).toMatchObject({ headers: { a: '1' }, malformed: null })
  expect(messageFrom(sentOn({ a: '1', 'X-Error': 'x'.repeat(70_000) }), 0, topic, 1)).toMatchObject({
    headers: { a: '1' },
    malformed: null,
  })
  let nested = {}
  for (let depth = 0; depth < 50_000; depth++) nested = { t: nested }
  expect(messageFrom(sentOn({ a: '1', nested }), 0, topic, 1)).toMatchObject({ headers: { a: '1' }, malformed: null })
  expect(sentOn({ a: '1', t: { b: [1, 2] } }).properties.headers).toEqual({ 'headrace:key': 'k', a: '1', t: { b: [1, 2] } })
})

/** Parses an AMQP message with the given properties and body into a queue message. */
const read = (properties: object, body: string | Buffer = '1') =>
  messageFrom({ content: Buffer.from(body), fields: {}, properties: { messageId: 'a', ...properties } } as unknown as Message, 0, topic, 1)

it('takes the id from the messageId property, else from a header, else from the body', () => {
  const body = '{"id":"of-body"}'
  expect(read({ headers: { id: 'of-header' } }, body).id).toBe('a')
  expect(read({ messageId: undefined, headers: { id: 'of-header' } }, body).id).toBe('of-header')
  expect(read({ messageId: undefined }, body)).toMatchObject({ id: 'of-body', malformed: null })
  expect(read({ messageId: '~'.repeat(128) }).malformed).toBeNull()
  for (const messageId of ['a b', 'é', '~'.repeat(129), undefined])
    expect(read({ messageId }).malformed).toMatch(/^The message needs a unique id/)
})

it("passes the type, priority and custom headers to handlers as strings, and omits the broker's headers", () => {
  const death = { 'x-death': 'd', 'x-first-death-queue': 'q', 'x-delivery-count': 2 }
  const headers = { 'n': 3, 'yes': true, 'Upper': 'u', 'headrace:priority': 'high', 'headrace:first': '7', 'x-mine': 'm', ...death }
  const expected = { 'type': 'order.placed', 'n': '3', 'yes': 'true', 'headrace:priority': 'high', 'x-mine': 'm' }
  expect(read({ type: 'order.placed', headers }).headers).toEqual(expected)
  expect(read({ type: 'order.placed', headers: { type: 'of-header' } }).headers).toEqual({ type: 'of-header' })
})

it('takes the publish time from the Headrace header, else from the AMQP timestamp, else from the local clock', () => {
  expect(read({ timestamp: 1_700_000_000, headers: { 'headrace:published-at': '1700000000123' } }).publishedAt).toBe(1_700_000_000_123)
  expect(read({ timestamp: 1_700_000_000 }).publishedAt).toBe(1_700_000_000_000)
  const now = Date.now()
  expect(read({}).publishedAt).toBeGreaterThanOrEqual(now)
})

it('marks a body that a database could not store as malformed, and states the reason', () => {
  expect(read({ contentEncoding: 'UTF-8' }).malformed).toBeNull()
  expect(read({ contentEncoding: 'gzip' }).malformed).toMatch(/^content_encoding must be utf-8 or absent, not "gzip"/)
  expect(read({}, Buffer.from([0xff]))).toMatchObject({
    malformed: expect.stringContaining('The body is not UTF-8') as string,
  })
  expect(read({}, '"a\0"')).toMatchObject({
    malformed: expect.stringContaining('The body is not JSON at position 2') as string,
    body: '"a\ufffd"',
  })
})

it('parses a body with a byte order mark, and finds the id in that body', () => {
  expect(read({ messageId: undefined }, '\ufeff{"id":"o7"}')).toMatchObject({ id: 'o7', body: '{"id":"o7"}', malformed: null })
})
