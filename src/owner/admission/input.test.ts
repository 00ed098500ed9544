import { describe, expect, it } from 'vitest'
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { z } from 'zod'
import {
  waitForOutcome,
  codeOf,
  errorOf,
  createNotesApp,
  startForTest,
  stateOf,
  sendCommand,
  temporaryFolder,
} from '../../../test/support/apps.ts'
import { type AnyCommand, accept, type App, type AppOptions, command, defineApp } from '../../entries/index.ts'

async function appOf(commands: readonly AnyCommand[], options: AppOptions = {}): Promise<App> {
  return startForTest(defineApp({ name: 'door', commands, dataDir: temporaryFolder(), ...options }))
}

const echo = command('echo.any', { input: z.unknown(), key: () => 'k', run: ({ input }) => accept(input) })
const nested = (levels: number): unknown => JSON.parse('['.repeat(levels) + ']'.repeat(levels))

/** Asserts that the app has stored nothing for a refused command: no waiting command, no outcome and no dead letter. */
async function untouched(app: App): Promise<void> {
  expect((await app.status()).counts).toMatchObject({ waiting: 0, outcomes: 0, dead: 0 })
  expect(app).toMatchObject({ kind: 'headrace-app' })
}

describe('an input that', () => {
  it('does not match the schema is refused, with the path and the reason for each field', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    const error = await errorOf(n.app.submit(n.run, { key: 5, value: 'x' } as never))
    expect(error.code).toBe('input-invalid')
    expect(error.message).toContain("command 'note.run'")
    expect(error.details?.['issues']).toEqual([
      { path: 'key', message: expect.any(String) },
      { path: 'value', message: expect.any(String) },
    ])
    await untouched(n.app)
  })

  it('has a thousand validation issues is refused with only the first twenty', async () => {
    const list = command('list.put', { input: z.array(z.number()), key: () => 'k', run: () => accept() })
    const app = await appOf([list])
    const error = await errorOf(app.submit(list, new Array<never>(1000).fill('x' as never)))
    expect(error.details?.['issues']).toHaveLength(20)
  })

  it('is nested too deeply is refused, even if it is a megabyte of brackets', async () => {
    const app = await appOf([echo], { jsonDepthMax: 10 })
    expect(await codeOf(app.submit(echo, nested(10)))).toBe('nothing')
    expect(await codeOf(app.submit(echo, nested(11)))).toBe('body-too-deep')
    expect(await codeOf(app.submit(echo, nested(524_288)))).toBe('body-too-deep')
  })

  it('is too large is refused, and its size is measured in bytes, not characters', async () => {
    const app = await appOf([echo], { inputBytesMax: 100 })
    expect(await codeOf(app.submit(echo, 'x'.repeat(98)))).toBe('nothing')
    expect(await codeOf(app.submit(echo, 'x'.repeat(99)))).toBe('body-too-large')
    expect(await codeOf(app.submit(echo, '日'.repeat(32)))).toBe('nothing')
    expect(await codeOf(app.submit(echo, '日'.repeat(33)))).toBe('body-too-large')
  })

  it.each([
    ['undefined', undefined, 'body-missing'],
    ['a function', () => 1, 'body-missing'],
    ['a bigint', 1n, 'input-invalid'],
    [
      'an object that throws during serialization',
      {
        toJSON: () => {
          throw new Error('no')
        },
      },
      'input-invalid',
    ],
  ])('is %s is refused', async (_what, input, code) => {
    const app = await appOf([echo])
    expect(await codeOf(app.submit(echo, input))).toBe(code)
    await untouched(app)
  })

  it.each([
    ['a date', { at: new Date(0) }],
    ['a map', { things: new Map([['a', 1]]) }],
    ['non-finite numbers and negative zero', [Number.NaN, Number.POSITIVE_INFINITY, -0]],
    ['bytes', { bytes: new Uint8Array(2) }],
    ['undefined', { a: undefined, list: [undefined] }],
  ])('contains %s is converted to its JSON form, so that it is the same in memory and when read from disk', async (_what, input) => {
    const app = await appOf([echo])
    const asJson: unknown = JSON.parse(JSON.stringify(input))
    expect(await app.submit(echo, input)).toMatchObject({ status: 'committed', result: asJson })
  })

  it('would not match its schema after a JSON round trip is refused before it is admitted', async () => {
    const dated = command('date.put', { input: z.object({ at: z.date() }), key: () => 'k', run: () => accept() })
    const app = await appOf([dated])
    expect(await codeOf(app.submit(dated, { at: new Date() }))).toBe('input-invalid')
    await untouched(app)
  })

  it('the caller modifies after submit() is applied as it was submitted', async () => {
    const app = await appOf([echo])
    const input = { items: [1, 2] }
    const outcome = app.submit(echo, input)
    input.items.push(3)
    expect(await outcome).toMatchObject({ status: 'committed', result: { items: [1, 2] } })
  })

  it('contains __proto__ pollutes no prototype, whether it stays in memory or is read from disk', async () => {
    const hostile = (): unknown =>
      JSON.parse('{"__proto__":{"polluted":true},"constructor":{"prototype":{"polluted":true}},"key":"a","value":1}')
    const n = createNotesApp({ does: ({ value }) => (value === 1 ? 'accept' : 'reject') })
    const merge = command('merge.put', {
      input: z.looseObject({ key: z.string() }),
      key: ({ key }) => key,
      run: ({ input }) =>
        accept({ own: Object.getPrototypeOf(input) === Object.prototype, polluted: ({} as { polluted?: boolean }).polluted ?? false }),
    })
    const app = await appOf([merge])
    await startForTest(n.app)
    const outcome = await app.submit(merge, hostile() as never)
    expect(outcome).toMatchObject({ status: 'committed', result: { own: true, polluted: false } })
    const receipt = await n.app.enqueue(n.run, hostile() as never)
    expect(await receipt.outcome()).toMatchObject({ status: 'committed' })
    expect(({} as { polluted?: boolean }).polluted).toBeUndefined()
  })
})

describe('a key()', () => {
  it.each([
    ['returns undefined', () => undefined],
    ['returns null', () => null],
    ['returns an empty string', () => ''],
    ['returns a string of more than 512 bytes', () => 'x'.repeat(513)],
    ['returns a string of more than 512 bytes but fewer characters', () => '日'.repeat(171)],
    ['returns a fraction', () => 1.5],
    ['gives NaN', () => Number.NaN],
    ['returns an object', () => ({})],
    ['returns a promise', async () => 'k'],
    ['returns half a surrogate pair, which a database cannot distinguish from other halves', () => 'a\ud800'],
    ['returns a NUL character, at which a database would truncate the key', () => 'a\0b'],
  ])('that %s causes the command to be refused before anything is stored', async (_what, key) => {
    const bad = command('key.bad', { input: z.unknown(), key: key as () => string, run: () => accept() })
    const app = await appOf([bad])
    const error = await errorOf(app.submit(bad, {}))
    expect(error.code).toBe('key-invalid')
    expect(error.message).toContain("'key.bad'")
    await untouched(app)
  })

  it('that throws is reported as handler-failed, like a schema that throws', async () => {
    const fail = (): never => {
      throw new Error('no such field')
    }
    const badKey = command('key.bad', { input: z.unknown(), key: fail, run: () => accept() })
    const badSchema = command('schema.bad', { input: z.unknown().refine(fail), key: () => 'k', run: () => accept() })
    const slow: StandardSchemaV1 = { '~standard': { version: 1, vendor: 'test', validate: async () => fail() } }
    const slowSchema = command('schema.slow', { input: slow, key: () => 'k', run: () => accept() })
    const app = await appOf([badKey, badSchema, slowSchema])
    for (const bad of [badKey, badSchema, slowSchema]) {
      const error = await errorOf(app.submit(bad, {}))
      expect([error.code, error.message]).toEqual(['handler-failed', expect.stringContaining(`'${bad.name}' failed: no such field`)])
    }
    await untouched(app)
  })

  it.each([['x'.repeat(512)], ['日本 🦜'], ["it's; drop table entry; --"], ['a/b\nc'], [-7], [0]])('may return %j', async (key) => {
    const good = command('key.good', { input: z.unknown(), key: () => key, run: ({ key }) => accept(key) })
    const app = await appOf([good])
    expect(await app.submit(good, {})).toMatchObject({ status: 'committed', result: String(key) })
    const receipt = await app.enqueue(good, {})
    expect(await receipt.outcome()).toMatchObject({ status: 'committed', result: String(key) })
  })
})

describe('when a command is submitted,', () => {
  it('an id that is not 1 to 128 visible ASCII characters is refused', async () => {
    const app = await appOf([echo])
    for (const id of ['', 'x'.repeat(129), 'with space', 'ü', 'line\nbreak', '\u007f'])
      expect(await codeOf(app.submit(echo, 1, { id }))).toBe('id-invalid')
    for (const id of ['!', 'x'.repeat(128), '"{}"', 'a/b/c']) expect(await app.submit(echo, 1, { id })).toMatchObject({ id })
    expect(await codeOf(app.submit(echo, 1, { id: 7 as never }))).toBe('id-invalid')
  })

  it('a tenant is refused unless it is 1 to 128 visible ASCII characters without a slash', async () => {
    const app = await appOf([echo])
    for (const tenant of ['', 'x'.repeat(129), 'a/b', 'a b', 'ü'])
      expect(await codeOf(app.submit(echo, 1, { tenant }))).toBe('tenant-invalid')
    expect(await codeOf(app.submit(echo, 1, { tenant: 'auth0|Acme-1.eu_west@x' }))).toBe('nothing')
  })

  it('a new id is generated each time if the caller provides none', async () => {
    const app = await appOf([echo])
    const [a, b] = await Promise.all([app.submit(echo, 1), app.submit(echo, 1)])
    expect(a.id).not.toBe(b.id)
    expect(a.position).not.toBe(b.position)
  })

  it('an unknown command name is refused, and the error suggests the nearest name', async () => {
    const app = await appOf([echo])
    const error = await errorOf(sendCommand(app, 'echo.ayn', 1).outcome)
    expect(error.code).toBe('command-unknown')
    expect(error.message).toContain("did you mean 'echo.any'?")
    expect(await codeOf(stateOf(app, 'no.such', 'x'))).toBe('command-unknown')
    expect(await codeOf(waitForOutcome(app, 'no.such', 'x', AbortSignal.timeout(30_000)))).toBe('command-unknown')
  })

  it('aborting the signal cancels the wait, but not the command', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    const release = await n.hold()
    const control = new AbortController()
    const waiting = codeOf(n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'x', signal: control.signal }))
    control.abort()
    expect(await waiting).toBe('wait-aborted')
    expect(await codeOf(n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'x', signal: AbortSignal.abort() }))).toBe('wait-aborted')
    await release()
    expect(await waitForOutcome(n.app, 'note.run', 'x', AbortSignal.timeout(30_000))).toMatchObject({
      status: 'committed',
    })
    expect(n.effects()).toHaveLength(1)
  })

  it('a caller whose signal has aborted does not count toward inFlightMax', async () => {
    const n = createNotesApp({ inFlightMax: 1, retries: 0, onDeadLetter: 'block', does: ({ value }) => (value === 1 ? 'throw' : 'accept') })
    await startForTest(n.app)
    await n.app.submit(n.run, { key: 'a', value: 1 })
    expect(await codeOf(n.app.submit(n.run, { key: 'a', value: 2 }, { signal: AbortSignal.timeout(10) }))).toBe('wait-aborted')
    await expect.poll(async () => (await n.app.status()).inFlight).toBe(0)
    expect(await n.app.submit(n.run, { key: 'b', value: 3 })).toMatchObject({ status: 'committed' })
  })
})
