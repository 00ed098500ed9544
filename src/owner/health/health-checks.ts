/**
 * What is wrong in an owner, for `headrace doctor --url` and for the log alike.
 *
 * Whether there is a trouble is known from memory, so it is known while home is silent.
 * Only its explanation may ask a database, within a bound.
 */
import type { AnyCommand } from '../../app/command.ts'
import type { DatabaseHandle } from '../../databases/contract.ts'
import type { HeldCleanUp, Home } from '../../home/contract.ts'
import { type Asked, type Finding, finding, quotedMax, sentence } from '../../link/finding-contract.ts'
import { formatElapsed, pluralize } from '../../std/text/format.ts'
import { costFindings } from '../costs/findings.ts'
import type { CostHistory } from '../costs/history.ts'
import { whoHolds } from './database-probes.ts'
import type { HeldTopic } from '../../queue/outbox/relay.ts'
import type { Impairment } from './write-health.ts'
import { groupsOf, keyFindings, type Letters, letterFindings, namedKeys, readLetters } from './key-findings.ts'
import type { CommandLog } from '../command-log/command-log.ts'
import type { EventRelay } from '../command-queue/event-relay.ts'
import type { RoomWatch } from '../capacity/monitor.ts'
import type { HeldKey, Stalls, Step, WorkInHand } from './stalls.ts'
import type { TenantCounts, TenantsLately } from '../admission/tenant-counts.ts'
import type { Sighting } from './problem-log.ts'
import type { Waiting } from '../backlog/backlog.ts'

/** A shorter wait, in milliseconds, is no trouble. */
const troubleMsMin = 1_000
/** Fewer refusals within some seconds are no flood. */
const floodRefusalsMin = 10
/** Tables whose holders are looked up, each on a connection of its own; and the keys and tenants that a finding names. */
const tablesMax = 3
const namedMax = 3

export interface TroubleSources {
  readonly databases: readonly DatabaseHandle[]
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly costHistory: CostHistory
  readonly home: Home
  readonly waiting: Pick<Waiting, 'blocked'>
  readonly stalls: Stalls
  readonly tenants: TenantCounts
  readonly room: Pick<RoomWatch, 'sight' | 'carried'>
  readonly impairment: Pick<Impairment, 'full' | 'away'>
  readonly relay: Pick<EventRelay, 'held'>
  readonly log?: Pick<CommandLog, 'trouble'> | null
}

const waitsFor: Readonly<Record<Step, string>> = {
  keep: 'home to store them',
  read: 'home to read waiting commands',
  begin: 'their transaction to begin',
  handlers: "their handlers, or the handlers' statements",
  commit: 'their commit',
}

export class Troubles {
  readonly #sources: TroubleSources

  constructor(sources: TroubleSources) {
    this.#sources = sources
  }

  /** With a line for what is well, too. */
  async findings(): Promise<Finding[]> {
    const { home, tenants, relay, commands, costHistory } = this.#sources
    const letters = readLetters(home)
    const found = (await Promise.all(this.sight(() => letters).map(async ({ explain }) => explain()))).flat()
    const lacks = (...checks: string[]): boolean => found.every(({ check }) => !checks.includes(check))
    if (lacks('home', 'disk', 'in-doubt')) found.push(finding('home', 'ok', 'No batch is waiting for home.'))
    if (lacks('blocked-keys', 'held-row')) found.push(finding('blocked-keys', 'ok', 'None.'))
    if (lacks('tenants')) found.push(ofTenants(tenants.read(namedMax)))
    found.push(...costFindings(costHistory.read(), commands), this.#sources.room.carried)
    const read = await letters
    return [...found, ...ofEvents(relay.held, 'answer' in read ? read.answer.events : null), ...letterFindings(read)]
  }

  /** Dead letters and events that wait are not among them: they have their own lines in the log. */
  sight(letters: () => Promise<Asked<Letters>> = () => readLetters(this.#sources.home)): Sighting[] {
    const { home, waiting, stalls, tenants, impairment } = this.#sources
    const sightings: Sighting[] = []
    const see = (check: string, explain: Sighting['explain'], hides: string[] = []): unknown => sightings.push({ check, explain, hides })
    const { work, held: gaveWay } = stalls.read()
    const { slowCommits } = stalls
    const full = [impairment.full, work?.failure].find((error) => error?.code === 'disk-full')
    if (full != null) see('disk', () => [ofDisk(full.message)], ['held-row'])
    else if (work !== null && work.ms >= troubleMsMin) see('home', async () => [await this.#ofWork(work)], ['held-row'])
    else if (slowCommits !== null) see('home', () => [ofSlowCommits(slowCommits)])

    const { away } = impairment
    if (away.length > 0) see('database', () => away.map(ofAway))

    const held = gaveWay.filter(({ ms }) => ms >= troubleMsMin)
    const tables = (): [HeldKey, ...HeldKey[]][] => groupsOf(held, ({ database, table }) => `${database} ${table}`).slice(0, tablesMax)
    if (held.length > 0) see('held-row', () => Promise.all(tables().map((keys) => this.#ofHeld(keys))))

    const doubts = (home.inDoubt?.() ?? []).filter(({ ms }) => ms >= troubleMsMin)
    if (doubts.length > 0) see('in-doubt', () => [ofDoubts(doubts)])

    const unread = this.#sources.log?.trouble ?? null
    if (unread !== null && unread.ms >= troubleMsMin) see('log', () => [ofLog(unread)])

    const cleanUp = home.heldCleanUp?.() ?? null
    if (cleanUp !== null) see('clean-up', async () => [await this.#ofCleanUp(cleanUp)])

    const explained = new Set(gaveWay.map(({ key }) => key))
    const blocked = () => [...waiting.blocked()].filter(({ key, retryAt }) => retryAt === null || !explained.has(key))
    for (const { key, retryAt } of waiting.blocked()) {
      if (retryAt !== null && explained.has(key)) continue
      see('blocked-keys', async () => keyFindings(blocked(), await letters()))
      break
    }

    const lately = tenants.read(namedMax)
    if (lately.refused >= floodRefusalsMin) see('tenants', () => [ofTenants(lately)])
    return [...sightings, ...this.#sources.room.sight()]
  }

  async #ofWork({ step, stepMs, ms, commands, failure }: WorkInHand): Promise<Finding> {
    const { databases, home } = this.#sources
    const details = { step, ms: Math.round(ms), commands, ...(failure && { code: failure.code }) }
    const batch = commands === 0 ? 'Commands' : `A batch of ${pluralize(commands, 'command')}`
    if (failure === null && stepMs < troubleMsMin) {
      const slow = `The current work has taken ${formatElapsed(ms)} so far, in several steps. ${batch} last waited for ${waitsFor[step]}.`
      return finding('home', 'warn', slow, 'Check again to see which step is slow. The slow step blocks all other commands.', details)
    }
    // The steps begin anew with each try.
    const waits = `${batch} waited ${formatElapsed(failure === null ? stepMs : ms)} so far for ${waitsFor[step]}.`
    const found = failure === null ? waits : `${waits} The last attempt failed: ${sentence(failure.message.slice(0, quotedMax))}`
    const isOnlyFiles = databases.every(({ engine }) => engine === 'sqlite')
    // Home waits by timer for nothing but the lock of a file.
    if (
      failure === null
        ? isOnlyFiles && (step === 'begin' || step === 'keep')
        : failure.code === 'sql-busy' && /SQLite/.test(failure.message)
    )
      return finding(
        'home',
        'error',
        `Another process has locked one of the app's SQLite files. ${found}`,
        'Let that process finish its transaction. `fuser FILE` lists the processes that have the file open.',
        details,
      )
    if (home.shared && (failure === null || failure.code === 'sql-busy')) {
      const { found: who, remedy, holders } = await whoHolds(databases[0], { table: null, row: null })
      if (holders[0]?.isSure === true)
        return finding('home', 'error', `${found} A lock blocks the work. ${who}`, remedy, { ...details, holders })
    }
    if (failure !== null) return finding('home', 'error', found, 'Check the database named in the error. The batch is retried.', details)
    if (step === 'handlers')
      return finding('home', 'warn', found, 'Look for a slow handler or statement. It blocks all other commands.', details)
    return finding(
      'home',
      'error',
      found,
      'Check that the database is running. Also check its disk, its synchronous standbys, and the network to it.',
      details,
    )
  }

  async #ofCleanUp({ database, table, ms }: HeldCleanUp): Promise<Finding> {
    const { found, remedy, holders } = await whoHolds(this.#sources.databases[0], { table, row: null, byReaders: true })
    const held = `Expired outcomes still use disk space: ${table} in '${database}' could not be emptied for ${formatElapsed(ms)}. ${found}`
    const next = `The table is emptied when the lock is released. If the table stays locked for days, the disk fills or outcomesMax is reached. ${remedy}`
    return finding('clean-up', 'warn', held, next, { database, table, ms: Math.round(ms), holders })
  }

  /** The first key has waited longest. The others may wait for other rows, and other sessions. */
  async #ofHeld(group: readonly [HeldKey, ...HeldKey[]]): Promise<Finding> {
    const [{ key, database, table, row = null, command, ms }] = group
    const handle = this.#sources.databases.find(({ name }) => name === database)
    const { found, remedy, holders } = await whoHolds(handle, { table, row })
    const keys = group.slice(0, namedMax).map(({ key }) => key)
    const what = `a row ${table === null ? '' : `of '${table}' `}in '${database}'`
    const waits = `${namedKeys([key], 1)} of '${command}' waited ${formatElapsed(ms)} so far for ${what}.`
    const more =
      group.length === 1
        ? ''
        : ` ${pluralize(group.length - 1, 'more key')} ${group.length === 2 ? 'waits' : 'wait'} for rows in the same table.`
    return finding('held-row', 'error', `${waits} ${found}${more}`, remedy, {
      database,
      table,
      keys,
      count: group.length,
      ms: Math.round(ms),
      holders,
    })
  }
}

function ofDisk(error: string): Finding {
  const found = `The disk is full, and commands are refused. ${sentence(error.slice(0, quotedMax))}`
  return finding(
    'disk',
    'error',
    found,
    'Free disk space, but do not delete any database file. Commands are then accepted again automatically.',
  )
}

/** `events`: how many wait, of all topics; null where home did not tell. */
function ofEvents(held: readonly HeldTopic[], events: number | null): Finding[] {
  const isFull = ({ error }: HeldTopic): boolean => error.code === 'queue-full'
  const lasting = held.filter(({ ms }) => ms >= troubleMsMin)
  const first = lasting.find((each) => !isFull(each)) ?? lasting[0]
  if (first === undefined) return []
  const { topic, error, ms } = first
  const more = lasting.length === 1 ? '' : ` The same applies to ${pluralize(lasting.length - 1, 'more topic')}.`
  const waiting = events === null ? '' : ` Waiting: ${pluralize(events, 'event')}.`
  return [
    finding(
      'events',
      isFull(first) ? 'warn' : 'error',
      `Nothing could be published to '${topic}' for ${formatElapsed(ms)}: ${sentence(error.message.slice(0, quotedMax))}${more}${waiting}`,
      `Check ${isFull(first) ? "the topic's consumers" : 'the queue'}. No event is lost, but commands are refused once eventsMax is reached.`,
      { topic, code: error.code, ms: Math.round(ms), count: events },
    ),
  ]
}

function ofLog({ reason, ms }: NonNullable<CommandLog['trouble']>): Finding {
  const found = `Commands have waited in their log for ${formatElapsed(ms)}. ${sentence(reason)}`
  return finding('log', 'error', found, "Remove the cause before the topic's retention deletes the commands.", { ms: Math.round(ms) })
}

function ofAway({ name, reason }: Impairment['away'][number]): Finding {
  const found = `Commands that use '${name}' cannot be applied. ${sentence(reason.slice(0, quotedMax))}`
  return finding('database', 'error', found, 'Check the database server, and the network between the server and this node.', {
    database: name,
  })
}

function ofSlowCommits({ count, ms }: NonNullable<Stalls['slowCommits']>): Finding {
  const each = Math.round(ms / count)
  const found = `Commits are slow: the last ${count === 1 ? `took ${each} ms` : `${count} took ${each} ms each`}.`
  return finding('home', 'warn', found, "Check the database's disk and its synchronous standbys.", { step: 'commit', ms: each })
}

function ofDoubts(doubts: ReturnType<NonNullable<Home['inDoubt']>>): Finding {
  const databases = [...new Set(doubts.flatMap((doubt) => doubt.databases))]
  const ms = Math.round(Math.max(...doubts.map((doubt) => doubt.ms)))
  return finding(
    'in-doubt',
    'error',
    `${pluralize(doubts.length, 'transaction')} decided up to ${formatElapsed(ms)} ago, and not confirmed by all of ${databases.map((name) => `'${name}'`).join(', ')}. Their outcomes are delayed.`,
    'Bring the database back. The transactions then finish automatically. To list them: headrace tx ls',
    { count: doubts.length, databases, ms },
  )
}

function ofTenants({ overMs, refused, greediest }: TenantsLately): Finding {
  if (greediest.length === 0) return finding('tenants', 'info', 'No recent commands.')
  const sent = greediest.map(
    (each) => `${JSON.stringify(each.tenant)} ${each.taken + each.refused}${each.refused === 0 ? '' : ` (${each.refused} refused)`}`,
  )
  const most = `Most commands in the last ${formatElapsed(overMs)}: ${sent.join(', ')}.`
  const details = { overMs: Math.round(overMs), refused, greediest }
  if (refused === 0) return finding('tenants', 'info', most, undefined, details)
  return finding(
    'tenants',
    refused < floodRefusalsMin ? 'warn' : 'error',
    `More commands arrive than may be written: the owner refused ${pluralize(refused, 'command')}. ${most}`,
    'If another problem is reported, such as a limit that is reached, fix that problem first. Otherwise ask the first tenant to slow down, or change its limit in the `rates` option of the app.',
    details,
  )
}
