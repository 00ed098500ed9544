/** Real troubles on real nodes, and what a real Prometheus makes of them. How soon the rules ring, `rules.long.test.ts` holds. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import type pg from 'pg'
import { describe, expect, test } from 'vitest'
import { askAdmin } from '../../src/admin/request.ts'
import { sqliteQueue } from '../../src/entries/sqlite.ts'
import { createQueue } from '../../src/queue/index.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { because, fill, smallDisk, whyNoSmallDisk, whyNoStrace } from '../crash/disk.ts'
import { type Part, partsOf } from '../process/processes.ts'
import { afterTest } from '../support/apps.ts'
import { sampled } from '../support/sample.ts'
import { type Member, processesOf, type Setting, Stage } from './fixture.ts'

interface Trouble {
  readonly name: string
  /** The alert with its summary; null for what is no trouble. */
  readonly rings: RegExp | null
  readonly setting?: () => Setting
  readonly whyNot?: () => string | null
  /** Begins it, and resolves with what ends it. */
  begin(stage: Stage): Promise<() => unknown>
}

const three = (): Setting => ({ nodes: 3 })
const two = (): Setting => ({ nodes: 2 })
const partOf = ({ node }: Member, part: Part): number => partsOf(node.child.pid as number, part)[0] as number

function freeze(pids: readonly number[]): () => void {
  let frozen = pids
  const thaw = (): void => {
    for (const pid of frozen) process.kill(pid, 'SIGCONT')
    frozen = []
  }
  for (const pid of pids) process.kill(pid, 'SIGSTOP')
  afterTest(thaw)
  return thaw
}

/** Each fsync of the owner takes so long. */
async function delaySyncs({ first }: Stage, ms: number): Promise<() => void> {
  const syncs = 'fsync,fdatasync'
  const args = ['-f', '-o', '/dev/null', '-p', String(partOf(first, 'owner')), '-e', `trace=${syncs}`]
  const strace = spawn('strace', [...args, '-e', `inject=${syncs}:delay_enter=${ms * 1_000}`], { stdio: 'ignore' })
  const end = (): void => void strace.kill('SIGKILL')
  afterTest(end)
  return end
}

/** The process that is started in the place of this one cannot read the app, and the node gives up. */
const breakFile = (part: Part) => async (stage: Stage) => {
  const { last } = stage
  writeFileSync(last.brokenBy, '')
  process.kill(partOf(last, part), 'SIGKILL')
  await last.node.ended
  return () => {
    rmSync(last.brokenBy)
    return stage.restart(last)
  }
}

const troubles: readonly Trouble[] = [
  {
    name: 'a node that is killed, until another takes its place',
    rings: /^HeadraceNodeDown: The node node-3 /,
    setting: three,
    begin: async (stage) => {
      await stage.last.node.stop('SIGKILL')
      return () => stage.restart(stage.last, 'another')
    },
  },
  {
    name: 'an owner whose node is frozen',
    rings: /^HeadraceNodeDown: The node node-1 /,
    setting: three,
    begin: async ({ first }) => freeze(processesOf(first)),
  },
  {
    name: 'a node whose edge alone is frozen',
    rings: /^HeadraceNodeDown: The node node-2 /,
    setting: two,
    begin: async ({ last }) => freeze([last.node.child.pid as number]),
  },
  {
    name: 'an app file that the next owner cannot read',
    rings: /^HeadraceNodeDown: The node node-2 /,
    setting: two,
    begin: breakFile('owner'),
  },
  {
    name: 'an app file that the next reader cannot read',
    rings: /^HeadraceNodeDown: The node node-2 /,
    setting: two,
    begin: breakFile('reader'),
  },
  {
    name: 'an app file that a node cannot read after it was stopped in order',
    rings: /^HeadraceNodeDown: The node node-2 /,
    setting: two,
    begin: async (stage) => {
      const { last } = stage
      await last.node.stop()
      writeFileSync(last.brokenBy, '')
      await expect(stage.restart(last)).rejects.toThrow()
      return () => {
        rmSync(last.brokenBy)
        return stage.restart(last)
      }
    },
  },
  {
    name: 'a rolling restart',
    rings: null,
    setting: () => ({ nodes: 2, times: 2 }),
    begin: async (stage) => {
      for (const member of stage.members) {
        await member.node.stop()
        await stage.restart(member)
      }
      return () => {}
    },
  },
  {
    name: 'the only node, which is dead',
    rings: /^HeadraceNoOwner: No node of counters /,
    begin: async (stage) => {
      await stage.first.node.stop('SIGKILL')
      return () => stage.restart(stage.first)
    },
  },
  {
    name: 'a PostgreSQL that is gone',
    rings: /^HeadraceDatabaseAway/,
    setting: two,
    begin: async ({ postgres }) => {
      await postgres?.kill()
      return () => postgres?.restart()
    },
  },
  {
    name: 'a PostgreSQL that is silent',
    rings: /^HeadraceDatabaseAway/,
    setting: two,
    begin: async ({ postgres }) => {
      postgres?.pause()
      return () => postgres?.resume()
    },
  },
  {
    name: 'a PostgreSQL without a connection left',
    rings: /^HeadraceDatabaseConnections/,
    setting: two,
    begin: async (stage) => {
      const sessions: pg.Client[] = []
      let goes = true
      // Also those that the nodes give back meanwhile.
      const taking = (async () => {
        while (goes)
          await stage.session().then(
            (session) => sessions.push(session),
            () => pause(100),
          )
      })()
      afterTest(() => {
        goes = false
      })
      return async () => {
        goes = false
        await taking
        await Promise.all(sessions.map((session) => session.end()))
      }
    },
  },
  {
    name: 'an edge without a connection left',
    rings: /^HeadraceHttpConnections/,
    setting: () => ({ flags: ['--connections-max', '20', '--headers-timeout-ms', '30000'] }),
    begin: async ({ first }) => {
      const port = Number(new URL(first.node.url).port)
      const sockets = Array.from({ length: 20 }, () => connect(port, '127.0.0.1').on('error', () => {}))
      await Promise.all(sockets.map((socket) => once(socket, 'connect')))
      const end = (): void => sockets.forEach((socket) => void socket.destroy())
      afterTest(end)
      return end
    },
  },
  {
    name: 'a full disk',
    rings: /^HeadraceDiskFull/,
    whyNot: whyNoSmallDisk,
    setting: () => ({ dataDir: smallDisk(16 * 1024 ** 2, afterTest) }),
    begin: async ({ first }) => fill(String(first.node.ready['dataDir']), 0),
  },
  { name: 'a slow disk', rings: /^HeadraceDiskSlow/, whyNot: whyNoStrace, begin: (stage) => delaySyncs(stage, 700) },
  { name: 'a disk that hangs', rings: /^HeadraceDiskSlow/, whyNot: whyNoStrace, begin: (stage) => delaySyncs(stage, 600_000) },
  {
    name: 'a held row',
    rings: /^HeadraceRowHeld: .* a row of counter\.$/,
    setting: two,
    begin: async (stage) => {
      await stage.send('counter.add', { name: 'hot' })
      const session = await stage.session()
      await session.query("begin; select from counter where name = 'hot' for update")
      return () => session.query('commit')
    },
  },
  {
    name: 'a command without an outcome',
    rings: /^HeadraceNoOutcomes/,
    begin: async (stage) => {
      const name = join(stage.folder, 'in-the-way')
      writeFileSync(name, '')
      await stage.send('stuck', { name })
      return () => rmSync(name)
    },
  },
  {
    name: 'a flood',
    rings: /^HeadraceFlood: .* from the tenant gr"eedy\.$/,
    setting: () => ({ flags: ['--in-flight-max', '2'] }),
    begin: async (stage) => {
      const ends = Array.from({ length: 8 }, () => stage.keepSending('slow', { name: '' }, 50, 'gr"eedy'))
      return () => Promise.all(ends.map((end) => end()))
    },
  },
  {
    name: 'a tenant over its rate',
    rings: /^HeadraceRateLimited: .* from the tenant gr"eedy\.$/,
    begin: async (stage) => stage.keepSending('limited', { name: '' }, 10, 'gr"eedy'),
  },
  {
    name: 'a topic that nobody reads',
    rings: /^HeadraceTopicUnread: Messages of the topic counted /,
    setting: () => ({ hasEvents: true }),
    begin: async (stage) => {
      stage.keepSending('emits', { name: '' }, 250)
      return () => {
        const queue = createQueue({ engine: sqliteQueue({ file: stage.eventsFile }) })
        afterTest(() => queue.close())
        return queue.consumer.run('counted', () => {})
      }
    },
  },
  {
    name: 'a dead letter that blocks its key, over a change of the owner',
    rings: /^HeadraceDeadLetters/,
    setting: () => ({ nodes: 2, times: 2 }),
    begin: async (stage) => {
      const admin = (path: string, method: 'GET' | 'POST' = 'GET') =>
        askAdmin(`http://127.0.0.1:${stage.last.operationsPort}/admin/${path}`, { method })
      await stage.send('fails', { name: '' })
      await expect.poll(() => stage.firing(), { timeout: 60_000 }).toHaveLength(1)
      await stage.first.node.stop()
      await stage.restart(stage.first)
      return async () => {
        const [, position] = /"position":(\d+)/.exec(await (await admin('dead-letters')).text()) ?? []
        expect((await admin(`dead-letters/${position}/drop`, 'POST')).ok).toBe(true)
      }
    },
  },
]

const missing = serverMissing('prometheus') ?? serverMissing('postgres')
const patiently = { timeout: 90_000, interval: 250 }

describe.skipIf(missing !== null)(`Prometheus${because(missing)}`, () => {
  for (const { name, rings, setting, whyNot, begin } of sampled(troubles, 1)) {
    const why = whyNot?.() ?? null
    const promise = rings === null ? `rings nothing for ${name}` : `rings once for ${name}, and stops when that is over`
    test.skipIf(why !== null)(promise + because(why), { timeout: 600_000 }, async () => {
      const stage = await Stage.open(setting?.() ?? {})

      const end = await begin(stage)
      const expected = rings === null ? [] : [expect.stringMatching(rings)]
      await expect.poll(() => stage.firing(), patiently).toEqual(expected)
      // Symptoms have their time to ring, too.
      await pause(stage.scaledMs(rings === null ? 60 : 35))
      expect(await stage.firing()).toEqual(expected)
      await end()
      await expect.poll(() => stage.firing(), patiently).toEqual([])

      expect(await stage.rung()).toEqual(rings === null ? [] : [/\w+/.exec(rings.source)?.[0]])
    })
  }
})
