/** Fails one of an app's two servers over to a real PostgreSQL standby that lacks commits, and reads the logs of three nodes. */
import { describe, expect, it } from 'vitest'
import { type Server, startPostgres } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { type Engine, preparedIn, readServer, serversMissing } from '../crash/servers.ts'
import { onFinished, poll } from '../support/concurrent.ts'
import { type Group, groupForTest, type LogLine } from './group.ts'

interface Case {
  readonly title: string
  readonly ledger: Engine
  /** The number of commands that the standby lacks. Each command is a batch of its own. */
  readonly commands: number
  /** Runs after the standby has stopped following, and before the commands that it lacks. */
  readonly before?: (group: Group) => Promise<void>
  /** True if the owner's node dies together with the primary. */
  readonly killsOwner?: true
}

async function handOver(group: Group): Promise<void> {
  const { name } = await group.owner()
  await group.drain(name, true)
  await poll(() => group.ownerInHome()).not.toBe(name)
  await group.drain(name, false)
}

const homeCases: readonly Case[] = [
  { title: 'only the last batch, and the owner dies too', ledger: 'mariadb', commands: 1, killsOwner: true },
  { title: 'a takeover, and many batches after it', ledger: 'mariadb', commands: 100, before: handOver },
]

const ledgerCases: readonly Case[] = [{ title: 'a takeover, and the batches after it', ledger: 'postgres', commands: 3, before: handOver }]

const numberFrom = async ({ url }: Server, sql: string): Promise<number> => Number((await readServer<{ n: unknown }>(url, sql))[0]?.n)

/** Starts a standby and promotes it at once, so that it lacks everything that the primary commits afterwards. */
async function laggingStandby(primary: Server): Promise<Server> {
  const standby = await startPostgres({ follows: primary })
  onFinished(() => standby.stop())
  // Do not let `pg_promote` wait. A statement that waited for the promotion would block the WAL replay that must finish first.
  await numberFrom(standby, 'select pg_promote(false)::int as n')
  await poll(() => numberFrom(standby, 'select pg_is_in_recovery()::int as n')).toBe(0)
  return standby
}

/**
 * Lets a server lose commands, and checks that the app goes on. Returns the group, and the number of home's first
 * batch after the standby has stopped following.
 */
async function failOver(which: 'home' | 'ledger', { ledger, commands, before, killsOwner }: Case) {
  const group = await groupForTest({ ledger })
  const { callers } = group
  const primary = which === 'home' ? group.server : group.ledgerServer
  const lastBatch = (): Promise<number> => numberFrom(group.server, 'select batch as n from headrace.headrace_home')
  await callers.visit('both-kept')
  const standby = await laggingStandby(primary)
  await before?.(group)
  const first = (await lastBatch()) + 1
  for (let sent = 0; sent < commands; sent++) await callers.add('both-lost')
  // These reads fill the caches, and show home's last batch to every node.
  for (const member of group.members) for (const source of ['counter', 'ledger'] as const) await callers.read(source, 'both-lost', [member])
  expect(await group.faults()).toEqual([])

  const dead = killsOwner ? [await group.owner()] : []
  for (const member of dead) group.signal(member, 'SIGKILL')
  await primary.kill()
  for (const member of group.members) member[which].leadTo(standby.port)
  await callers.visit('both-kept', group.without(...dead))
  expect(callers.staleReads).toEqual([])

  // Both databases still agree on the counter whose commands were not lost.
  const servers = which === 'home' ? [standby, group.ledgerServer] : [group.server, standby]
  for (const server of servers) expect(await numberFrom(server, `select n from counter where name = 'both-kept'`)).toBe(6 - dead.length)
  await poll(() => preparedIn((servers[1] as Server).url)).toEqual([])
  return { group, first }
}

/** Returns the notices about lost batches that name this database, and no other, as being ahead. */
const noticesWithAhead = (group: Group, database: string): LogLine[] =>
  group.log().filter(({ ahead, msg }) => String(ahead) === database && msg.includes(`Ahead: '${database}'.`))

/** Returns true if a notice names a range of batches that includes the batches from `first` to `last`. An open start includes all. */
const covers =
  (first: number, last: number) =>
  ({ lostFrom, lostTo }: LogLine): boolean =>
    Number(lostFrom) <= first && Number(lostTo) >= last

describe.skipIf(serversMissing !== null)(
  `after a failover to a lagging standby, the app goes on, and the log names the lost batches and the database that is ahead${skipSuffix(serversMissing)}`,
  () => {
    for (const each of homeCases) {
      it(`if home loses ${each.title} (${each.ledger})`, async () => {
        const { group, first } = await failOver('home', each)
        await poll(() => noticesWithAhead(group, 'ledger')).not.toEqual([])
        // The ledger can count only the batches that wrote to it, so its range has an open end. Home's own notice has the exact end.
        const countsAll = ({ lostFrom, lostTo, msg }: LogLine): boolean =>
          Number(lostFrom) <= first && Number(lostTo) - Number(lostFrom) + 1 >= each.commands && msg.includes('and any later ones')
        expect(noticesWithAhead(group, 'ledger').filter(countsAll)).not.toEqual([])
        const isComplete = covers(first, first + each.commands - 1)
        expect(group.log().filter((line) => line['database'] === 'counters' && isComplete(line))).not.toEqual([])
        expect(noticesWithAhead(group, 'counters')).toEqual([])
      })
    }

    for (const each of ledgerCases) {
      it(`if the other server loses ${each.title}`, async () => {
        const { group, first } = await failOver('ledger', each)
        await poll(() => noticesWithAhead(group, 'counters')).not.toEqual([])
        expect(noticesWithAhead(group, 'counters').filter(covers(first, first + each.commands - 1))).not.toEqual([])
        expect(noticesWithAhead(group, 'ledger')).toEqual([])
      })
    }
  },
)
