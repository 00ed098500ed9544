import { afterEach, expect, test } from 'vitest'
import { publish } from '../../std/diagnostics.ts'
import { logEvents, type Logger } from './log.ts'

interface Line {
  readonly level: string
  readonly message: string
  readonly fields: Readonly<Record<string, unknown>>
}

const stops: (() => void)[] = []
afterEach(() => {
  for (const stop of stops.splice(0)) stop()
})

function logOf(app: string, options: Parameters<typeof logEvents>[2] = {}, level = 'info'): { lines: Line[]; stop: () => void } {
  const lines: Line[] = []
  const at =
    (level: string) =>
    (fields: object, message: string): void =>
      void lines.push({ level, message, fields: fields as Record<string, unknown> })
  const logger: Logger = { level, debug: at('debug'), info: at('info'), warn: at('warn'), error: at('error') }
  const stop = logEvents(app, logger, options)
  stops.push(stop)
  return { lines, stop }
}

const deadLetter = { app: 'a', command: 'order.buy', key: 'k', id: 'i', position: 9, code: 'handler-failed', message: 'no such column' }

test('notices are logged with their level and details', () => {
  const { lines } = logOf('a')
  publish('headrace:notice', () => ({ app: 'a', level: 'error', message: 'The disk is full', details: { path: '/d' } }))
  expect(lines).toEqual([{ level: 'error', message: 'The disk is full', fields: { app: 'a', path: '/d' } }])
})

test('dead letters, retries and recoveries are logged with their identifying fields', () => {
  const { lines } = logOf('a')
  const error = new Error('deadlock')
  publish('headrace:dead-letter', () => deadLetter)
  publish('headrace:retry', () => ({ app: 'a', commands: 5, way: 'whole', error }))
  publish('headrace:recovery', () => ({ app: 'a', queued: 3, redone: 1, ms: 2 }))
  expect(lines).toMatchObject([
    {
      level: 'error',
      message: "Command 'order.buy' was dead-lettered: no such column",
      fields: { key: 'k', id: 'i', position: 9, code: 'handler-failed' },
    },
    { level: 'warn', fields: { commands: 5, way: 'whole', err: error } },
    { level: 'info', fields: { queued: 3, redone: 1 } },
  ])
})

test('a parked saga is logged as an error by every app, with its id, its step and the command to inspect it', () => {
  const { lines } = logOf('a')
  const parked = {
    kind: 'saga',
    name: 'trip',
    id: 'trip-1',
    branch: 'flight',
    operation: 'undo',
    code: 'call-refused',
    message: 'HTTP 409',
  }
  publish('headrace:saga-parked', () => parked)
  expect(lines).toEqual([
    {
      level: 'error',
      message: "The saga 'trip' is parked and needs an operator (headrace saga show trip-1): HTTP 409",
      fields: { kind: 'saga', name: 'trip', id: 'trip-1', branch: 'flight', operation: 'undo', code: 'call-refused' },
    },
  ])
})

test('events of another app are not logged, and nothing is logged after stop()', () => {
  const { lines, stop } = logOf('a')
  publish('headrace:dead-letter', () => ({ ...deadLetter, app: 'b' }))
  stop()
  publish('headrace:dead-letter', () => deadLetter)
  expect(lines).toEqual([])
})

test('a flood of one event type is rate-limited, reports the omitted count, and does not suppress other types', () => {
  let now = 0
  const { lines } = logOf('a', { linesMax: 3, windowMs: 100, now: () => now })
  for (let number = 0; number < 1_000; number++) publish('headrace:dead-letter', () => deadLetter)
  publish('headrace:notice', () => ({ app: 'a', level: 'info', message: 'still here' }))
  expect(lines.map(({ level }) => level)).toEqual(['error', 'error', 'error', 'info'])
  now = 100
  publish('headrace:dead-letter', () => deadLetter)
  expect(lines.at(-1)?.fields).toMatchObject({ leftOut: 997 })
})

test('a flood of per-command lines is limited to 1,000 per second, and the omitted count is reported', () => {
  let now = 0
  const { lines } = logOf('a', { now: () => now }, 'debug')
  const refusal = { app: 'a', command: 'order.buy', answer: 'overloaded', refused: { tenant: 'default', id: 'i', reason: 'Too many.' } }
  for (let number = 0; number < 1_500; number++) publish('headrace:admission', () => refusal)
  expect(lines).toHaveLength(1_000)
  now = 1_000
  publish('headrace:admission', () => refusal)
  expect(lines.at(-1)).toMatchObject({ level: 'debug', message: 'refused', fields: { leftOut: 500 } })
})

test('a failing service causes one line per command in ten seconds, which counts the omitted calls', () => {
  let now = 0
  const { lines } = logOf('a', { now: () => now })
  const failure = { code: 'perform-failed', message: 'down' }
  const call = { app: 'a', command: 'charge', id: 'i', attempt: 1, ms: 2, failure }
  publish('headrace:perform', () => ({ ...call, failure: null }))
  publish('headrace:perform', () => ({ ...call, app: 'b' }))
  for (; now <= 10_000; now += 10) publish('headrace:perform', () => call)
  publish('headrace:perform', () => ({ ...call, command: 'mail' }))
  expect(lines.map(({ level, message, fields }) => [level, message, fields['leftOut']])).toEqual([
    ['warn', "A call of perform of 'charge' failed: down", undefined],
    ['warn', "A call of perform of 'charge' failed: down", 999],
    ['warn', "A call of perform of 'mail' failed: down", undefined],
  ])
})
