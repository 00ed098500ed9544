/** What the owner tells the process that watches it, and ends it when the next sign is late. */
import { join } from 'node:path'
import { expect, it, vi } from 'vitest'
import { z } from 'zod'
import { afterTest, next, take, temporaryFolder } from '../../test/support/apps.ts'
import { openDatabase } from '../connections/sqlite/file.ts'
import { sqlite } from '../entries/sqlite.ts'
import { type AnyCommand, type App, accept, command, defineApp } from '../index.ts'
import type { QueryLoader } from '../link/contract.ts'
import { newLife } from '../cluster/node-identity.ts'
import { openApp } from '../cluster/open.ts'

const limits = { handlerTimeoutMs: 400, retryBaseMs: 1, retryMaxMs: 1 }
const main = sqlite('main', { schema: 'create table if not exists t (id text primary key not null)' })
const common = { input: z.object({}), databases: { main } }

/** An owner under watch. `signs` has each sign, and what the handlers say in between. */
async function watched(dataDir: string, signs: string[], commands: readonly AnyCommand[]): Promise<App> {
  const owner = await openApp({
    definition: defineApp({ name: 'watched', commands, dataDir, ...limits }).definition,
    dataDir,
    leaveQueue: false,
    past: null,
    life: newLife(),
    version: '0',
    services: {},
    identify: async () => ({ tenant: 'default', caller: '' }),
    openLoader: async () => ({}) as QueryLoader,
    watch: {
      begins: (_callers, _positions, ms) => signs.push(`busy ${ms}`),
      alive: (ms) => signs.push(`busy ${ms}`),
      commits: () => signs.push('commits'),
      ended: () => signs.push('idle'),
    },
  })
  afterTest(() => owner.stop())
  return { link: owner } as unknown as App
}

it('names the time of each handler before it is called, also after a part of the batch was committed', async () => {
  const signs: string[] = []
  const says = (name: string, timeoutMs?: number): AnyCommand =>
    command(name, {
      ...common,
      key: () => name,
      ...(timeoutMs === undefined ? {} : { timeoutMs }),
      load: () => void signs.push(name),
      decide: () => accept(),
      save: () => {
        if (name === 'fails') throw new Error('no')
      },
    })
  const app = await watched(temporaryFolder(), signs, [says('long', 60_000), says('short'), says('fails')])
  await Promise.all(['long', 'short', 'fails', 'short'].map((name) => take(app, name, {}).outcome))
  const last = (place: number): string | undefined => signs.slice(0, place).findLast((sign) => /busy|commits|idle/.test(sign))
  const calls = signs.flatMap((sign, place) => (/long|short|fails/.test(sign) ? [`${last(place)}: ${sign}`] : []))
  expect(new Set(calls)).toEqual(new Set(['busy 60000: long', 'busy 400: short', 'busy 400: fails']))
  expect(signs.filter((sign) => sign === 'commits').length).toBeGreaterThan(1)
})

it('goes on while a handler waits, for as long as that takes', async () => {
  const signs: string[] = []
  const run = async () => {
    const seen = signs.length
    await vi.waitUntil(() => signs.length - seen > 1, { timeout: 20_000 })
    return accept([...new Set(signs.slice(seen))])
  }
  const app = await watched(temporaryFolder(), signs, [command('add', { ...common, key: () => 'k', timeoutMs: 30_000, run })])
  expect(JSON.parse((await take(app, 'add', {}).outcome).body)).toMatchObject({ result: ['busy 30000'] })
})

it('owes no sign while a batch begins on a file, which takes as long as the disk needs', async () => {
  const signs: string[] = []
  const dataDir = temporaryFolder()
  const app = await watched(dataDir, signs, [command('add', { ...common, key: () => 'k', run: () => accept() })])
  const other = openDatabase('main', join(dataDir, 'main.sqlite'), { synchronous: 'normal', busyTimeoutMs: 0 })
  other.exec('begin immediate')
  const { outcome } = take(app, 'add', {})
  await next('headrace:retry')
  expect(signs.at(-1)).toBe('commits')
  other.exec('rollback')
  other.close()
  expect(await outcome).toMatchObject({ status: 'committed' })
})
