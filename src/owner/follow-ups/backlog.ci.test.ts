/** Tests how follow-ups share the backlog with a command queue, and with the outage of a database. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { resolveOptions } from '../../app/options.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { noCounts } from '../../home/contract.ts'
import { accept, command, defineApp, followUp } from '../../entries/index.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { Backlog } from '../backlog/backlog.ts'
import { entryOf } from '../command-state.ts'

test('a command from the queue does not overtake a follow-up that arrived while the memory was full', () => {
  const limits = resolveOptions({ memoryCommandsMax: 16, batchCommandsMax: 16 }, {})
  const backlog = new Backlog({ limits, commands: new Map(), firstPosition: 1, counts: noCounts, liveCounts: noCounts, blocked: [] })
  const accepted = { command: null, key: 'k', id: 'id', digest: '', acceptedAt: 0 }
  const message = {
    command: 'c',
    tenant: 't',
    id: 'id',
    caller: '',
    input: '{}',
    patient: false,
    prompt: false,
    again: false,
    suspect: false,
  }
  const deliver = () => backlog.deliver(accepted, message, { settled() {}, kept() {}, refused() {} })
  const origin = { number: 1, cause: { schedule: 's' }, dueAt: 0, links: 0 }
  while (backlog.freeCapacity > 0) deliver()
  backlog.addFollowUp((position) => ({ ...entryOf(accepted, message, position), followUp: origin }), null, false)
  deliver()
  backlog.takeBatch()
  expect(backlog.takeBatch().map(({ entry }) => entry.position)).toEqual([17, 18])
})

test.skipIf(serverMissing('postgres') !== null)('a follow-up that waits for an unavailable database holds up no other timer', async () => {
  const url = new URL(await newDatabase('postgres'))
  const proxy = await TcpProxy.to(Number(url.port))
  afterTest(() => proxy.close())
  url.port = String(proxy.port)
  const [server, file] = [postgres('server', { url: url.href }), sqlite('file')]
  const participant = await server.connect()
  await participant.migrate()
  await participant.close()
  const [remoteRan, localRan] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  const input = z.object({})
  const remote = command('remote', {
    input,
    key: () => 'remote',
    databases: { server },
    async run({ databases }) {
      await databases.server.sql`select 1`
      remoteRan.resolve()
      return accept()
    },
  })
  const local = command('local', { input, key: () => 'local', databases: { file }, run: () => accept(localRan.resolve()) })
  const send = [followUp(remote, {}), followUp(local, {}, { afterMs: 100 })]
  const start = command('start', { input, key: () => 'start', databases: { file }, run: () => accept(null, { send }) })
  const limits = { retryBaseMs: 5, retryMaxMs: 20, batchRetriesMax: 2 }
  const app = await startForTest(defineApp({ name: 'shop', commands: [remote, local, start], dataDir: temporaryFolder(), ...limits }))
  proxy.cut()
  await app.submit(start, {})
  await localRan.promise
  proxy.heal()
  await remoteRan.promise
})
