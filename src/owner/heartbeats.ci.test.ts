/** Tests the heartbeats that the owner sends to its supervising process. The supervisor kills the owner if a heartbeat is late. */
import { join } from 'node:path'
import { expect, it, vi } from 'vitest'
import { z } from 'zod'
import { afterTest, nextEvent, sendCommand, temporaryFolder } from '../../test/support/apps.ts'
import { openDatabase } from '../connections/sqlite/file.ts'
import { sqlite } from '../entries/sqlite.ts'
import { type AnyCommand, type App, accept, command, defineApp } from '../entries/index.ts'
import type { QueryLoader } from '../link/contract.ts'
import { newNodeIdentity } from '../cluster/node-identity.ts'
import { openApp } from '../cluster/open-app.ts'

const limits = { handlerTimeoutMs: 400, retryBaseMs: 1, retryMaxMs: 1 }
const main = sqlite('main', { schema: 'create table if not exists t (id text primary key not null)' })
const common = { input: z.object({}), databases: { main } }

/**
 * Opens an owner that records each of its heartbeats in the `heartbeats` array. Test handlers may add their own entries
 * to that array, to show the order of events.
 */
async function watched(dataDir: string, heartbeats: string[], commands: readonly AnyCommand[]): Promise<App> {
  const owner = await openApp({
    definition: defineApp({ name: 'watched', commands, dataDir, ...limits }).definition,
    dataDir,
    leaveQueue: false,
    previousOwner: null,
    nodeIdentity: newNodeIdentity(),
    version: '0',
    services: {},
    identify: async () => ({ tenant: 'default', caller: '' }),
    openLoader: async () => ({}) as QueryLoader,
    watch: {
      batchStarted: (_callers, _positions, ms) => heartbeats.push(`busy ${ms}`),
      heartbeat: (ms) => heartbeats.push(`busy ${ms}`),
      commitStarted: () => heartbeats.push('commits'),
      batchEnded: () => heartbeats.push('idle'),
    },
  })
  afterTest(() => owner.stop())
  return { link: owner } as unknown as App
}

it("announces each handler's timeout before calling the handler, even after part of the batch has committed", async () => {
  const heartbeats: string[] = []
  const recordingCommand = (name: string, timeoutMs?: number): AnyCommand =>
    command(name, {
      ...common,
      key: () => name,
      ...(timeoutMs === undefined ? {} : { timeoutMs }),
      load: () => void heartbeats.push(name),
      decide: () => accept(),
      save: () => {
        if (name === 'fails') throw new Error('no')
      },
    })
  const app = await watched(temporaryFolder(), heartbeats, [
    recordingCommand('long', 60_000),
    recordingCommand('short'),
    recordingCommand('fails'),
  ])
  await Promise.all(['long', 'short', 'fails', 'short'].map((name) => sendCommand(app, name, {}).outcome))
  const last = (place: number): string | undefined =>
    heartbeats.slice(0, place).findLast((heartbeat) => /busy|commits|idle/.test(heartbeat))
  const calls = heartbeats.flatMap((heartbeat, place) => (/long|short|fails/.test(heartbeat) ? [`${last(place)}: ${heartbeat}`] : []))
  expect(new Set(calls)).toEqual(new Set(['busy 60000: long', 'busy 400: short', 'busy 400: fails']))
  expect(heartbeats.filter((heartbeat) => heartbeat === 'commits').length).toBeGreaterThan(1)
})

it('keeps sending heartbeats for as long as a handler is waiting', async () => {
  const heartbeats: string[] = []
  const run = async () => {
    const seen = heartbeats.length
    await vi.waitUntil(() => heartbeats.length - seen > 1, { timeout: 20_000 })
    return accept([...new Set(heartbeats.slice(seen))])
  }
  const app = await watched(temporaryFolder(), heartbeats, [command('add', { ...common, key: () => 'k', timeoutMs: 30_000, run })])
  expect(JSON.parse((await sendCommand(app, 'add', {}).outcome).body)).toMatchObject({ result: ['busy 30000'] })
})

it('has no heartbeat deadline while a batch begins on a SQLite file, which takes as long as the disk needs', async () => {
  const heartbeats: string[] = []
  const dataDir = temporaryFolder()
  const app = await watched(dataDir, heartbeats, [command('add', { ...common, key: () => 'k', run: () => accept() })])
  const other = openDatabase('main', join(dataDir, 'main.sqlite'), { synchronous: 'normal', busyTimeoutMs: 0 })
  other.exec('begin immediate')
  const { outcome } = sendCommand(app, 'add', {})
  await nextEvent('headrace:retry')
  expect(heartbeats.at(-1)).toBe('commits')
  other.exec('rollback')
  other.close()
  expect(await outcome).toMatchObject({ status: 'committed' })
})
