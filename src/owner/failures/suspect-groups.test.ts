/**
 * Tests commands that crash their process, when the next owner has no information about the last batch. To simulate a
 * crash, the tests copy the data folder and start a new app on the copy.
 */
import { cpSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { collectEvents, type Notes, type NotesOptions, createNotesApp, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { entryFor } from '../../../test/support/commands.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { SuspectGroups } from './suspect-groups.ts'

const killer = 13
const limits = { retries: 1, retryBaseMs: 1, retryMaxMs: 1, batchCommandsMax: 4, memoryCommandsMax: 16 }

/**
 * Starts an app. `state.death` is a copy of the data folder from the moment when the crashing command (value `killer`)
 * first ran. Note commands with a negative value throw.
 */
async function startRun(options: NotesOptions = {}) {
  const state = { isFixed: true, death: null as string | null, copy: temporaryFolder() }
  const n = createNotesApp({
    ...limits,
    ...options,
    does({ value }) {
      if (value < 0 || !state.isFixed) return 'throw'
      if (value === killer && state.death === null) {
        cpSync(n.dataDir, state.copy, { recursive: true })
        state.death = state.copy
      }
      return 'accept'
    },
  })
  await startForTest(n.app)
  return { n, state }
}

const drained = (n: { readonly app: Pick<Notes['app'], 'status'> }) =>
  expect.poll(async () => (await n.app.status()).counts.waiting, { interval: 5 }).toBe(0)

/** Enqueues the note commands while the owner is blocked, so that they are persisted in home before they run. */
async function store(n: Notes, entries: readonly (readonly [key: string, value: number])[]): Promise<void> {
  const release = await n.hold()
  const stored = entries.map(([key, value]) => n.app.enqueue(n.run, { key, value }))
  await release()
  await Promise.all(stored)
}

type AppRun = Awaited<ReturnType<typeof startRun>>

const many = Array.from({ length: 20 }, (_, index) => 100 + index)
const scenarios: Record<string, { readonly innocent: readonly number[]; send(state: AppRun): Promise<unknown> }> = {
  'got a 202 response': {
    innocent: [1, 2],
    send: ({ n }) =>
      store(
        n,
        [1, killer, 2].map((value) => [`k${value}`, value]),
      ),
  },
  'did not fit in memory': {
    innocent: [1, ...many],
    send: ({ n }) =>
      store(
        n,
        [...many, killer, 1].map((value) => [`k${value}`, value]),
      ),
  },
  'was parked behind a retry': {
    innocent: [1, 2],
    send: ({ n }) =>
      store(
        n,
        [-1, 1, killer, 2].map((value) => ['a', value]),
      ),
  },
  'was redriven': {
    innocent: [1, 2],
    async send({ n, state }) {
      state.isFixed = false
      await Promise.all([1, killer, 2].map((value) => n.app.submit(n.run, { key: `k${value}`, value })))
      state.isFixed = true
      await n.app.link.operations.redriveMany(await n.app.deadLetters.list())
    },
  },
}

describe('a stored command that crashes its process becomes a dead letter, and the other commands commit,', () => {
  it.each(Object.entries(scenarios))('if it %s', async (_, { send, innocent }) => {
    let { n, state } = await startRun()
    await send({ n, state })
    await drained(n)
    for (let deaths = 1; state.death !== null; deaths++) {
      // The command may crash the process twice as part of a batch, and then once in each of its two attempts alone.
      expect(deaths).toBeLessThanOrEqual(4)
      await n.app.stop()
      ;({ n, state } = await startRun({ dataDir: state.death }))
      await drained(n)
    }
    const deadLetters = (await n.app.deadLetters.list()).filter(({ input }) => JSON.parse(input).value >= 0)
    expect(deadLetters).toMatchObject([{ code: 'handler-died', input: expect.stringContaining(`"value":${killer}`) }])
    const applied = n.effects().map(({ value }) => value)
    expect(applied.sort((a, b) => a - b)).toEqual(innocent)
  })
})

it('after a crash, parked commands that do not crash the process still run in batches', async () => {
  const held = { onDeadLetter: 'block', retries: 0, batchCommandsMax: 16 } as const
  const first = await startRun(held)
  await store(
    first.n,
    [-1, -2, 1, 2, 3].map((value) => ['a', value]),
  )
  await first.n.app.submit(first.n.run, { key: 'b', value: killer })
  const { n } = await startRun({ ...held, dataDir: first.state.death as string })
  const batches = collectEvents('headrace:batch')
  // When the second command becomes a dead letter, the three remaining commands stay parked as suspects.
  for (const waiting of [3, 0]) {
    await n.app.deadLetters.drop((await n.app.deadLetters.list())[0]?.position ?? 0)
    await expect.poll(async () => (await n.app.status()).counts.waiting, { interval: 5 }).toBe(waiting)
  }
  expect(batches.map(({ commands }) => commands)).toEqual([1, 3])
})

describe('with full batches,', () => {
  const full = { batchCommandsMax: 128, memoryCommandsMax: 512 }
  const backlog = (count: number, killerAt: number) =>
    Array.from({ length: count }, (_, index) => [`k${index % 5}`, index === killerAt ? killer : 100 + index] as const)

  it('a backlog drains in the usual number of batches after the node was killed', async () => {
    const first = await startRun(full)
    await store(first.n, backlog(384, 0))
    await drained(first.n)
    const batches = collectEvents('headrace:batch')
    const { n } = await startRun({ ...full, dataDir: first.state.death as string })
    await drained(n)
    expect(batches.map(({ commands }) => commands)).toEqual([128, 128, 128])
  })

  it('a crashing command is found in few crashes and few batches, and every key keeps its order', async () => {
    const sent = backlog(140, 127)
    let { n, state } = await startRun({ ...full, retries: 0 })
    await store(n, sent)
    await drained(n)
    let deaths = 0
    for (; state.death !== null && deaths < 10; deaths++) {
      await n.app.stop()
      ;({ n, state } = await startRun({ ...full, retries: 0, dataDir: state.death }))
      await drained(n)
    }
    // The command ran twice among 128 commands, then among 16, among 2, and alone.
    expect(deaths).toBe(5)
    expect(await n.app.deadLetters.list()).toMatchObject([{ code: 'handler-died', key: 'k2', attempts: 1, kills: 0 }])
    const byKey = (notes: readonly (readonly [string, number])[]) => notes.toSorted(([a], [b]) => a.localeCompare(b))
    expect(byKey(n.effects().map(({ key, value }) => [key, value]))).toEqual(byKey(sent.filter(([, value]) => value !== killer)))
  })

  it('a group that is split because a suspect fails does not undo the halving', async () => {
    /** `save` throws for the key 'flaky' if `isFailing`, so the failing command is not known, and its batch is split. */
    const run = async (isFailing: boolean, dataDir = temporaryFolder()) => {
      const state = { death: null as string | null }
      const book = sqlite('book', { schema: 'create table if not exists note (n integer)' })
      const put = command('note.put', {
        input: z.string(),
        key: (key) => key,
        databases: { book },
        load: () => null,
        decide: () => accept(),
        save(_state, accepted) {
          for (const { key } of accepted) {
            if (key === 'flaky' && isFailing) throw new Error('flaky')
            if (key !== 'killer' || state.death !== null) continue
            state.death = temporaryFolder()
            cpSync(dataDir, state.death, { recursive: true })
          }
        },
      })
      const app = await startForTest(defineApp({ name: 'notes', commands: [put], dataDir, retryBaseMs: 1, retryMaxMs: 1 }))
      return { app, put, state }
    }
    let last = await run(false)
    await Promise.all(['flaky', 'killer', ...'abcdefghijklmn'].map((key) => last.app.enqueue(last.put, key)))
    await drained(last)
    let deaths = 0
    for (; last.state.death !== null && deaths < 20; deaths++) {
      await last.app.stop()
      last = await run(deaths > 0, last.state.death)
      await drained(last)
    }
    expect(deaths).toBeLessThanOrEqual(8)
  })

  it('suspects that keep failing do not hide the crashing command in a group', () => {
    const failing = Array.from({ length: 8 }, (_, index) => entryFor(index + 1, { key: `k${index}`, suspect: true }))
    const groups = new SuspectGroups(1)
    const sizes = Array.from({ length: 20 }, () => groups.take(failing, () => false).length)
    expect(new Set(sizes)).toEqual(new Set([1]))
  })

  it('the groups of suspects grow again once the crashing command has been found', async () => {
    let { n, state } = await startRun({ ...full, retries: 0 })
    await store(n, backlog(128, 0))
    await drained(n)
    const batches = collectEvents('headrace:batch')
    for (let deaths = 0; state.death !== null && deaths < 10; deaths++) {
      await n.app.stop()
      batches.length = 0
      ;({ n, state } = await startRun({ ...full, retries: 0, dataDir: state.death }))
      await drained(n)
    }
    expect(batches.map(({ commands }) => commands)).toEqual([...Array(8).fill(1), ...Array(8).fill(8), 56])
  })
})
