/** Tests `perform` in the owner's own process. `test/follow-ups` covers crashes and the performer processes. */
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { codeOf } from '../../../test/support/apps.ts'
import { accept, command } from '../../entries/index.ts'
import { pause } from '../../std/async/backoff.ts'
import { isBatchedWithTables } from '../batch/split-into-segments.ts'
import { day, forHomes, hour, minute, ScriptApp, startTime } from '../../../test/support/owner/follow-ups/script-app.ts'

const charge = (script: ScriptApp, options: object = {}) =>
  script.submit({ tag: 'pay', send: [{ to: 'performing', tag: 'charge', ...options }] })

forHomes(['sqlite', 'postgres', 'a file with a server'], (home) => {
  test('perform is retried with the same id, sees its cause in a query, and passes its result to run', async () => {
    const script = await ScriptApp.start(home)
    const calls: [string, number][] = []
    script.perform = async ({ id, attempt, query }) => {
      calls.push([id, attempt])
      const rows = await query(script.app.definition.queries.get('log') as never, {} as never)
      if (attempt < 3) throw new Error('try again')
      return { seen: (rows as unknown[]).length }
    }
    await charge(script)
    expect(await script.tagsAfter(0)).toEqual(['pay'])
    const [listed] = (await script.app.followUps.list()).followUps
    expect(listed).toMatchObject({ state: 'performing', attempts: 1, lastFailure: { message: 'try again' } })
    await script.restart()
    await script.clock.advance(minute)
    const [, row] = await script.rows()
    expect(row).toMatchObject({ performed: '{"seen":1}', due_at: startTime })
    expect(calls).toEqual([1, 2, 3].map((attempt) => [row?.id, attempt]))
    expect(await script.stored()).toBe(0)
  })

  test('after the last attempt the command is a dead letter with its key, and a redrive calls the service again', async () => {
    const script = await ScriptApp.start(home, { performOptions: { attempts: 2 }, onDeadLetter: 'skip' })
    const ids: string[] = []
    script.perform = ({ id }) => {
      if (ids.push(id) <= 2) throw new Error('fetch failed', { cause: new Error('connect ECONNREFUSED') })
    }
    await charge(script)
    await script.clock.advance(hour)
    const [letter] = await script.app.deadLetters.list()
    expect(letter).toMatchObject({
      code: 'perform-failed',
      message: 'fetch failed: connect ECONNREFUSED',
      attempts: 2,
      key: 'k',
      blocks: false,
    })
    await script.restart()
    expect(await codeOf(script.app.followUps.cancel({ number: letter?.followUp?.number as number }))).toBe('follow-up-started')
    await script.submit({ tag: 'same key' })
    await script.app.deadLetters.redrive(letter?.position as number)
    expect(await script.tagsAfter(0)).toEqual(['pay', 'same key', 'charge'])
    expect(ids).toEqual(Array(3).fill(ids[0]))
    expect((await script.app.status()).counts).toMatchObject({ dead: 0, followUps: 0, waiting: 0 })
  })
})

test('by default perform is retried for a day, with pauses of up to ten minutes', async () => {
  const script = await ScriptApp.start()
  const times: number[] = []
  script.perform = () => {
    times.push(script.clock.now() - startTime)
    throw new Error('down')
  }
  await charge(script)
  await script.clock.advance(2 * day)
  const pauses = times.slice(1).map((time, index) => time - (times[index] as number))
  expect(pauses[0]).toBeLessThanOrEqual(1_000)
  expect(Math.max(...pauses)).toSatisfy((ms: number) => ms > 5 * minute && ms <= 10 * minute)
  expect(times.at(-1)).toSatisfy((time: number) => time >= day - minute && time <= day + 10 * minute)
  expect(await script.app.deadLetters.list()).toHaveLength(1)
})

test('downtime does not use up the day of retries', async () => {
  const script = await ScriptApp.start()
  script.perform = ({ attempt }) => (attempt < 3 ? Promise.reject(new Error('down')) : null)
  await charge(script)
  await script.clock.advance(0)
  await script.app.stop()
  script.time += 2 * day
  await script.restart()
  expect(await script.tagsAfter(minute)).toEqual(['pay', 'charge'])
})

test('running calls are limited by concurrency, block no key, and can no longer be cancelled', async () => {
  const script = await ScriptApp.start('sqlite', { performOptions: { concurrency: 2 } })
  const called: string[] = []
  script.perform = ({ input: { tag } }) => script.gates.pass(`${called.push(tag)}`)
  await script.submit({ tag: 'pay', send: ['a', 'b', 'c', 'd'].map((tag) => ({ to: 'performing', tag, name: tag })) })
  await script.gates.reached('2')
  await script.submit({ tag: 'cancel', cancel: ['a', 'c'] })
  const { followUps } = await script.app.followUps.list()
  expect(followUps.map(({ name, state }) => name ?? state)).toEqual(['performing', 'performing', 'd'])
  const [first] = followUps
  expect(await codeOf(script.app.followUps.cancel({ number: first?.number as number }))).toBe('follow-up-started')
  expect((await script.app.link.operations.vitals())?.owner?.followUps).toMatchObject({ due: 1, performing: [{ calls: 2 }] })
  expect(called).toEqual(['a', 'b'])
  for (const gate of ['1', '2', '3']) script.gates.open(gate)
  expect(await script.tagsAfter(0)).toEqual(['pay', 'cancel', 'a', 'b', 'd'])
})

test('a redriven follow-up whose service has been called still cannot be cancelled', async () => {
  const script = await ScriptApp.start('sqlite', { performOptions: { attempts: 1, concurrency: 1 }, onDeadLetter: 'skip' })
  script.perform = ({ input: { tag } }) => (tag === 'slow' ? script.gates.pass(tag) : Promise.reject(new Error('down')))
  await charge(script)
  await script.clock.advance(0)
  await charge(script, { tag: 'slow' })
  await script.gates.reached('slow')
  const [letter] = await script.app.deadLetters.list()
  await script.app.deadLetters.redrive(letter?.position as number)
  expect(await codeOf(script.app.followUps.cancel({ number: letter?.followUp?.number as number }))).toBe('follow-up-started')
  script.gates.open('slow')
})

test('at deadLettersMax, the service is not called for a command whose results cannot be applied', async () => {
  const script = await ScriptApp.start('sqlite', { deadLettersMax: 1 })
  let calls = 0
  script.perform = () => ++calls
  script.throwing.add('charge')
  await script.submit({ tag: 'pay', send: [1, 2].map((afterMs) => ({ to: 'performing', tag: 'charge', afterMs })) })
  await script.clock.advance(minute)
  expect(calls).toBe(1)
  script.throwing.clear()
  await script.app.deadLetters.drop((await script.app.deadLetters.list())[0]?.position as number)
  await expect.poll(() => script.stored()).toBe(0)
})

test('a call that exceeds its timeout is aborted and retried', async () => {
  const script = await ScriptApp.start('sqlite', { performOptions: { timeoutMs: 5, attempts: 2 } })
  const signals: AbortSignal[] = []
  script.perform = ({ signal }) => new Promise(() => signals.push(signal))
  await charge(script)
  await script.clock.advance(minute)
  expect(signals.map(({ aborted }) => aborted)).toEqual([true, true])
  expect(await script.app.deadLetters.list()).toMatchObject([{ code: 'handler-timeout' }])
})

test('a run that fails is retried and redriven with the stored result, without another call', async () => {
  const script = await ScriptApp.start()
  let calls = 0
  script.perform = () => ++calls
  script.throwing.add('charge')
  await charge(script)
  await script.clock.advance(0)
  await script.restart()
  script.throwing.clear()
  await script.app.deadLetters.redrive((await script.app.deadLetters.list())[0]?.position as number)
  await script.clock.advance(0)
  expect([calls, (await script.rows())[1]?.performed]).toEqual([1, '1'])
})

test('a result that cannot be stored makes a dead letter after one call', async () => {
  const script = await ScriptApp.start('sqlite', { onDeadLetter: 'skip' })
  const cycle: Record<string, unknown> = {}
  cycle['self'] = cycle
  const results: [unknown, string][] = [
    [{ cents: 1n }, 'BigInt'],
    [cycle, 'circular'],
    [new Response('paid'), 'type Response'],
    [{ seats: new Map([[1, 2]]) }, 'type Map'],
    [() => 1, 'type Function'],
    ['x'.repeat(10 * 1024 ** 2), 'resultBytesMax'],
  ]
  for (const [result, message] of results) {
    script.perform = () => result
    await charge(script)
    await script.clock.advance(0)
    const letter = (await script.app.deadLetters.list()).at(-1)
    expect(letter).toMatchObject({ code: 'result-invalid', attempts: 1, message: expect.stringContaining(message) })
  }
})

describe('a stop', () => {
  test.each(['succeeds', 'fails'])('stores the end of a call that %s within stopTimeoutMs, so that it is not repeated', async (end) => {
    const script = await ScriptApp.start('sqlite', { stopTimeoutMs: minute, performOptions: { attempts: 1 } })
    let calls = 0
    script.perform = async () => {
      await script.gates.pass(`${++calls}`)
      await pause(700)
      if (end === 'fails') throw new Error('no')
    }
    await charge(script)
    await script.gates.reached('1')
    const restarted = script.restart()
    script.gates.open('1')
    await restarted
    script.gates.open('2')
    await script.clock.advance(0)
    expect(calls).toBe(1)
    expect((await script.app.status()).counts).toMatchObject({ outcomes: 2, dead: end === 'fails' ? 1 : 0 })
  })

  test('aborts a longer call, which costs no attempt until it has happened five times', async () => {
    const version = { stopTimeoutMs: 1, performOptions: { attempts: 1 } }
    const script = await ScriptApp.start('sqlite', version)
    const signals: AbortSignal[] = []
    script.perform = ({ signal }) => script.gates.pass(`${signals.push(signal)}`)
    await charge(script)
    for (const call of [1, 2, 3, 4, 5]) {
      await script.gates.reached(`${call}`)
      await script.restart(version)
    }
    await script.clock.advance(0)
    expect(signals.map(({ aborted }) => aborted)).toEqual(Array(5).fill(true))
    expect(await script.app.deadLetters.list()).toMatchObject([{ code: 'perform-died' }])
  })
})

describe('a command that gains or loses its perform', () => {
  test.each([true, false])('is applied as the running version defines it (gains: %s)', async (gains) => {
    const script = await ScriptApp.start('sqlite', { internalPerforms: !gains })
    script.perform = () => 'result'
    await script.submit({ tag: 'a', send: [{ tag: 'b', afterMs: 1, name: 'b' }] })
    await script.restart({ internalPerforms: gains })
    await script.clock.advance(1)
    expect((await script.rows())[1]).toMatchObject({ tag: 'b', performed: gains ? '"result"' : null })
  })

  test('never runs without a result, even if it was accepted before the change', async () => {
    const script = await ScriptApp.start()
    script.perform = () => 'result'
    script.throwing.add('b')
    await script.submit({ tag: 'a', send: [{ tag: 'b' }] })
    await script.clock.advance(0)
    script.throwing.clear()
    await script.restart({ internalPerforms: true })
    for (const message of ['b throws', 'A redrive calls perform']) {
      const [letter] = await script.app.deadLetters.list()
      expect(letter?.message).toContain(message)
      await script.app.deadLetters.redrive(letter?.position as number)
      await script.clock.advance(0)
    }
    expect((await script.rows())[1]).toMatchObject({ tag: 'b', performed: '"result"' })
  })
})

test('a step without a database is batched like a table command', () => {
  const mail = command('mail', { input: z.object({}), key: () => 'k', perform: () => null, run: () => accept() })
  expect(isBatchedWithTables({ definition: mail } as never)).toBe(true)
})

test('a mistake in the definition is refused with its remedy', () => {
  const base = { input: z.object({}), key: () => 'k', run: () => accept() }
  const perform = () => null
  const mistakes: [object, string][] = [
    [{ perform: 'charge' }, 'is not a function'],
    [{ perform, internal: false }, 'callers cannot send it'],
    [{ perform, run: undefined, load: perform, decide: perform, save: perform }, 'it needs run'],
    [{ performOptions: { attempts: 1 } }, 'but no perform'],
    [{ perform, performOptions: { concurrency: 0 } }, 'performOptions.concurrency'],
    [{ perform, performOptions: { timeout: 5 } }, "'timeoutMs'"],
    [{ onPerformFailed: perform }, 'has onPerformFailed, but no perform'],
    [{ perform, performOptions: { rate: 10 } }, '{ calls: 10, seconds: 1 }'],
    [{ perform, performOptions: { rate: { calls: 10 } } }, 'seconds in performOptions.rate'],
    [{ perform, performOptions: { rate: { calls: 10, seconds: 3_600 } } }, 'one call per minute'],
    [{ onRejected: 'deadLetter' }, "'skip' or 'dead-letter'"],
    [{ internal: 'yes' }, 'true or false'],
  ]
  for (const [options, message] of mistakes) expect(() => command('charge', { ...base, ...options })).toThrow(message)
})
