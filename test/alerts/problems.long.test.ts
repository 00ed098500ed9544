/**
 * Causes real problems on real nodes, and checks which alerts a real Prometheus fires. `rules.long.test.ts` checks how
 * soon the alerts fire.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import type pg from 'pg'
import { describe, expect, test, vi } from 'vitest'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { sqliteQueue } from '../../src/entries/sqlite.ts'
import { createQueue } from '../../src/components/queue/index.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix, fill, smallDisk, whyNoSmallDisk, whyNoStrace } from '../crash/disk.ts'
import { partsOf } from '../process/processes.ts'
import { afterTest } from '../support/apps.ts'
import { poll } from '../support/concurrent.ts'
import { type Member, processesOf, type StackOptions, MonitoredStack } from './fixture.ts'

interface ProblemCase {
  readonly name: string
  /** Matches the name and summary of the expected alert. Null if no alert may fire. */
  readonly expectedAlert: RegExp | null
  readonly setting?: () => StackOptions
  readonly skipReason?: () => string | null
  /** Causes the problem, and resolves with a function that fixes the problem. */
  begin(stack: MonitoredStack): Promise<() => unknown>
}

const three = (): StackOptions => ({ nodes: 3 })
const two = (): StackOptions => ({ nodes: 2 })
const ownerOf = ({ node }: Member): number => partsOf(node.child.pid as number, 'owner')[0] as number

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

/** Delays every fsync of the owner process by `ms` milliseconds. */
async function delaySyncs({ first }: MonitoredStack, ms: number): Promise<() => void> {
  const syncs = 'fsync,fdatasync'
  const args = ['-f', '-o', '/dev/null', '-p', String(ownerOf(first)), '-e', `trace=${syncs}`]
  const strace = spawn('strace', [...args, '-e', `inject=${syncs}:delay_enter=${ms * 1_000}`], { stdio: 'ignore' })
  const end = (): void => void strace.kill('SIGKILL')
  afterTest(end)
  return end
}

/** Breaks the app file and kills the node's owner process. The replacement process cannot load the app, so the node exits. */
async function breakFile(stack: MonitoredStack) {
  const { last } = stack
  writeFileSync(last.brokenBy, '')
  process.kill(ownerOf(last), 'SIGKILL')
  await last.node.ended
  return () => {
    rmSync(last.brokenBy)
    return stack.restart(last)
  }
}

const problemCases: readonly ProblemCase[] = [
  {
    name: 'a node that is killed, until another node replaces it',
    expectedAlert: /^HeadraceNodeDown: The node node-3 /,
    setting: three,
    begin: async (stack) => {
      await stack.last.node.stop('SIGKILL')
      return () => stack.restart(stack.last, 'another')
    },
  },
  {
    name: 'an owner whose node is frozen',
    expectedAlert: /^HeadraceNodeDown: The node node-1 /,
    setting: three,
    begin: async ({ first }) => freeze(processesOf(first)),
  },
  {
    name: 'a node in which only the edge is frozen',
    expectedAlert: /^HeadraceNodeDown: The node node-2 /,
    setting: two,
    begin: async ({ last }) => freeze([last.node.child.pid as number]),
  },
  {
    name: 'an app file that the next owner cannot read',
    expectedAlert: /^HeadraceNodeDown: The node node-2 /,
    setting: two,
    begin: breakFile,
  },
  {
    name: 'an app file that a node cannot read after a graceful shutdown',
    expectedAlert: /^HeadraceNodeDown: The node node-2 /,
    setting: two,
    begin: async (stack) => {
      const { last } = stack
      await last.node.stop()
      writeFileSync(last.brokenBy, '')
      await expect(stack.restart(last)).rejects.toThrow()
      return () => {
        rmSync(last.brokenBy)
        return stack.restart(last)
      }
    },
  },
  {
    name: 'a rolling restart',
    expectedAlert: null,
    setting: () => ({ nodes: 2, times: 2 }),
    begin: async (stack) => {
      for (const member of stack.members) {
        await member.node.stop()
        await stack.restart(member)
      }
      return () => {}
    },
  },
  {
    name: 'a crash of the only node',
    expectedAlert: /^HeadraceNoOwner: No node of counters /,
    begin: async (stack) => {
      await stack.first.node.stop('SIGKILL')
      return () => stack.restart(stack.first)
    },
  },
  {
    name: 'a PostgreSQL server that is down',
    expectedAlert: /^HeadraceDatabaseAway/,
    setting: two,
    begin: async ({ postgres }) => {
      await postgres?.kill()
      return () => postgres?.restart()
    },
  },
  {
    name: 'a PostgreSQL server that does not respond',
    expectedAlert: /^HeadraceDatabaseAway/,
    setting: two,
    begin: async ({ postgres }) => {
      postgres?.pause()
      return () => postgres?.resume()
    },
  },
  {
    name: 'a PostgreSQL server that is out of connections',
    expectedAlert: /^HeadraceDatabaseConnections/,
    setting: two,
    begin: async (stack) => {
      const sessions: pg.Client[] = []
      let goes = true
      // Keep opening connections, to also occupy the connections that the nodes release later.
      const taking = (async () => {
        while (goes)
          await stack.session().then(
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
    name: 'an edge that is out of connections',
    expectedAlert: /^HeadraceHttpConnections/,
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
    expectedAlert: /^HeadraceDiskFull/,
    skipReason: whyNoSmallDisk,
    setting: () => ({ dataDir: smallDisk(16 * 1024 ** 2, afterTest) }),
    begin: async ({ first }) => fill(String(first.node.ready['dataDir']), 0),
  },
  { name: 'a slow disk', expectedAlert: /^HeadraceDiskSlow/, skipReason: whyNoStrace, begin: (stack) => delaySyncs(stack, 700) },
  { name: 'a disk that hangs', expectedAlert: /^HeadraceDiskSlow/, skipReason: whyNoStrace, begin: (stack) => delaySyncs(stack, 600_000) },
  {
    name: 'a locked row',
    expectedAlert: /^HeadraceRowHeld: .* a row of counter\.$/,
    setting: two,
    begin: async (stack) => {
      await stack.send('counter.add', { name: 'hot' })
      const session = await stack.session()
      await session.query("begin; select from counter where name = 'hot' for update")
      return () => session.query('commit')
    },
  },
  {
    name: 'a command without an outcome',
    expectedAlert: /^HeadraceNoOutcomes/,
    begin: async (stack) => {
      const name = join(stack.folder, 'in-the-way')
      writeFileSync(name, '')
      await stack.send('stuck', { name })
      return () => rmSync(name)
    },
  },
  {
    name: 'a flood of commands',
    expectedAlert: /^HeadraceFlood: .* from the tenant gr"eedy\.$/,
    setting: () => ({ flags: ['--in-flight-max', '2'] }),
    begin: async (stack) => {
      const ends = Array.from({ length: 8 }, () => stack.keepSending('slow', { name: '' }, 50, 'gr"eedy'))
      return () => Promise.all(ends.map((end) => end()))
    },
  },
  {
    name: 'a tenant that exceeds its rate limit',
    expectedAlert: /^HeadraceRateLimited: .* from the tenant gr"eedy\.$/,
    begin: async (stack) => stack.keepSending('limited', { name: '' }, 10, 'gr"eedy'),
  },
  {
    name: 'a topic without a consumer',
    expectedAlert: /^HeadraceTopicUnread: Messages of the topic counted /,
    setting: () => ({ hasEvents: true }),
    begin: async (stack) => {
      stack.keepSending('emits', { name: '' }, 250)
      return () => {
        const queue = createQueue({ engine: sqliteQueue({ file: stack.eventsFile }) })
        afterTest(() => queue.close())
        return queue.consumer.run('counted', () => {})
      }
    },
  },
  {
    name: 'a dead letter that blocks its key across a change of owner',
    expectedAlert: /^HeadraceDeadLetters/,
    setting: () => ({ nodes: 2, times: 2 }),
    begin: async (stack) => {
      const admin = (path: string, method: 'GET' | 'POST' = 'GET') =>
        fetchAdmin(`http://127.0.0.1:${stack.last.operationsPort}/admin/${path}`, { method })
      await stack.send('fails', { name: '' })
      await poll(() => stack.firing(), { timeout: 60_000 }).toHaveLength(1)
      await stack.first.node.stop()
      await stack.restart(stack.first)
      return async () => {
        const [, position] = /"position":(\d+)/.exec(await (await admin('dead-letters')).text()) ?? []
        expect((await admin(`dead-letters/${position}/drop`, 'POST')).ok).toBe(true)
      }
    },
  },
]

const missing = serverMissing('prometheus') ?? serverMissing('postgres')
const pollOptions = { timeout: 90_000, interval: 250 }

// The cases mostly wait. But with more stacks at once, their starts could delay the scrapes of the others, and fire alerts.
vi.setConfig({ maxConcurrency: 2 })

describe.skipIf(missing !== null).concurrent(`Prometheus${skipSuffix(missing)}`, () => {
  for (const { name, expectedAlert, setting, skipReason, begin } of problemCases) {
    const why = skipReason?.() ?? null
    const title =
      expectedAlert === null ? `fires no alert for ${name}` : `fires one alert for ${name}, and resolves the alert when the problem ends`
    test.skipIf(why !== null)(title + skipSuffix(why), { timeout: 600_000 }, async () => {
      const stack = await MonitoredStack.open(setting?.() ?? {})

      const end = await begin(stack)
      const expected = expectedAlert === null ? [] : [expect.stringMatching(expectedAlert)]
      await poll(() => stack.firing(), pollOptions).toEqual(expected)
      // Wait long enough that alerts for secondary symptoms would also fire.
      await pause(stack.scaledMs(expectedAlert === null ? 60 : 35))
      expect(await stack.firing()).toEqual(expected)
      await end()
      await poll(() => stack.firing(), pollOptions).toEqual([])

      expect(await stack.firedAlerts()).toEqual(expectedAlert === null ? [] : [/\w+/.exec(expectedAlert.source)?.[0]])
    })
  }
})
