import { expect, it } from 'vitest'
import { settingsOf } from './settings.ts'

const time = Date.UTC(2026, 4, 1, 8)

it.each([
  ['Latest', 'latest'],
  ['group:old:shop', { group: 'old:shop' }],
  ['2026-05-01T08:00:00Z', { time }],
  ['2026-05-01%2008:00z', { time }],
  ['2026-05-01T10:00:00.000+02:00', { time }],
  ['2026-05-01T03:00:00-0500', { time }],
])('reads start=%s', (text, start) => {
  expect(settingsOf({ url: `kafka://one?start=${text}` }).start).toEqual(start)
})

it.each<[object, RegExp]>([
  ...['newest', 'group:', '2026-05-01T08:00', '2026-02-30T08:00Z', 17, new Date('')].map((start): [object, RegExp] => [
    { start },
    /a time with its zone/,
  ]),
  [{ compression: 'brotli' }, /one of none, gzip/],
  [{ group: ' ' }, /group of kafkaLog must be a name/],
  [{ decode: 'avro' }, /must be a function/],
  [{ oauth: { token: 'secret' } }, /must have the form/],
  [{ url: 'kafka://one?mechanism=OAUTHBEARER' }, /cannot supply an OAuth token/],
  [{ url: 'kafka://me:secret@one', oauth: { token: () => '' } }, /remove one of them/],
])('refuses %j', (options, message) => {
  expect(() => settingsOf({ url: 'kafka://one', ...options })).toThrow(message)
})
