import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { repeatCount } from '../../../test/support/tiers.ts'
import { kafkaLog } from '../../entries/kafka.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { kafkaUrl } from './url.ts'

it('parses a broker list with spaces, default ports and IPv6 addresses', () => {
  expect(kafkaUrl(' KAFKA://one, two.internal:9093,[::1]:9094/\r\n', [])).toEqual({
    brokers: [
      { host: 'one', port: 9092 },
      { host: 'two.internal', port: 9093 },
      { host: '::1', port: 9094 },
    ],
    sasl: undefined,
    tls: undefined,
    parameters: new Map(),
  })
})

it('accepts a password with unescaped slashes and at signs, and decodes percent escapes', () => {
  const { sasl, tls, brokers } = kafkaUrl('kafka://me%40shop:a/b+c@d:e%3F@one:1?mechanism=SCRAM_SHA_256&ssl=true', [])
  expect(sasl).toEqual({ mechanism: 'SCRAM-SHA-256', username: 'me@shop', password: 'a/b+c@d:e?' })
  expect([tls?.check, brokers]).toEqual(['name', [{ host: 'one', port: 1 }]])
})

it.each([
  [undefined, /must have the form kafka:/],
  ['one:9092', /must have the form kafka:/],
  ['kafka://', /host:port/],
  ['kafka://one:99999', /host:port/],
  ['kafka://one;two', /host:port/],
  ['kafka://one/orders', /has a path/],
  ['kafka://me@one', /both a user and a password/],
  ['kafka://one?mechanism=plain', /both a user and a password/],
  ['kafka://me:x@one?mechanism=gssapi', /one of plain, scram-sha-256, scram-sha-512/],
  ['kafka://me:100%@one', /%25/],
  ['kafka://me:1#2@one', /%23/],
  ['kafka://one?topic=orders', /Did you mean 'topics'/],
  ['kafka://one?topics=a,a', /has 'a' twice/],
  ['kafka://one?topics=a b', /letters, digits/],
  ['kafka://one?topics=orders:', /no valid command name/],
])('refuses %s and states the reason', (url, message) => {
  expect(() => kafkaLog({ url })).toThrow(message)
})

it('parses or refuses any password, and never shows the password or mistakes it for a host', async () => {
  const pieces = fc.array(fc.constantFrom(...':/?#@&=,%[] 1a'.split(''), 'secret', 'sslmode=require'), { maxLength: 6 })
  const password = fc.tuple(pieces, pieces).map(([before, after]) => `${before.join('')}secret${after.join('')}`)
  const check = (text: string): void => {
    try {
      expect(kafkaUrl(`kafka://me:${text}@one`, []).brokers).toEqual([{ host: 'one', port: 9092 }])
    } catch (error) {
      if (!HeadraceError.is(error)) throw error
      expect(error.message).not.toContain('secret')
    }
  }
  await fc.assert(fc.property(password, check), { seed: 34, numRuns: repeatCount({ some: 500, all: 3_000 }) })
})
