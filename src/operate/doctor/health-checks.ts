/**
 * Detects the problems of an owner, both for `headrace doctor --url` and for the log.
 *
 * Detection uses only state in memory, so it works while home is unresponsive. Only the explanation of a problem may
 * query a database, and that query has a timeout.
 */
import type { AnyCommand } from '../../app/command.ts'
import type { DatabaseHandle } from '../../databases/contract.ts'
import type { BlockedCleanup, Home } from '../../home/contract.ts'
import { type ProbeResult, type Finding, finding, quotedCharactersMax, asSentence } from '../../link/doctor-report-contract.ts'
import { formatElapsed, pluralize } from '../../std/text/format.ts'
import { costFindings } from '../costs/cost-diagnostics.ts'
import type { CostHistory } from '../costs/cost-history.ts'
import type { FollowUpInspection } from '../../owner/follow-ups/inspect.ts'
import type { CancelChecker } from '../../owner/follow-ups/cancel-sampler.ts'
import { followUpProblems } from './follow-up-diagnostics.ts'
import { findLockHolders } from './database-probes.ts'
import type { BlockedTopic } from '../../components/queue/outbox/relay.ts'
import type { WriteHealth } from '../../owner/health/write-health.ts'
import {
  groupsOf,
  keyFindings,
  type DeadLetterSummary,
  deadLetterFindings,
  formatKeys,
  readDeadLetters,
} from './blocked-key-diagnostics.ts'
import type { CommandLog } from '../../owner/command-log/command-log.ts'
import type { EventRelay } from '../../owner/command-queue/event-relay.ts'
import type { CapacityMonitor } from '../capacity/monitor.ts'
import type { LockBlockedKey, StallTracker, CurrentWork } from './stall-tracker.ts'
import type { TenantCounts, RecentTenantCounts } from './tenant-counts.ts'
import type { DetectedProblem } from './problem-log.ts'
import type { Backlog } from '../../owner/backlog/backlog.ts'
import type { BatchPhase } from '../../owner/observer.ts'

/** A shorter wait is not reported as a problem. */
const problemMsMin = 1_000
/** The minimum number of refusals within a few seconds that is reported as an overload. */
const floodRefusalsMin = 10
/** The lock holders of each table are looked up on a separate connection. A finding names at most `namedMax` keys or tenants. */
const tablesMax = 3
const namedMax = 3

export interface HealthCheckSources {
  readonly databases: readonly DatabaseHandle[]
  /** Null if home is a separate file. */
  readonly homeName: string | null
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly costHistory: CostHistory
  /** Never rejects. */
  readonly findMissingIndexes?: (() => Promise<Finding[]>) | undefined
  readonly home: Home
  readonly backlog: Pick<Backlog, 'blocked'>
  readonly stalls: StallTracker
  readonly tenants: TenantCounts
  readonly capacity: Pick<CapacityMonitor, 'detect' | 'sustainableRateFinding'>
  readonly writeHealth: Pick<WriteHealth, 'diskFullError' | 'unavailableServers'>
  readonly relay: Pick<EventRelay, 'held'>
  readonly followUps: Pick<FollowUpInspection, 'metrics' | 'failingPerforms'>
  readonly cancelChecker?: Pick<CancelChecker, 'findings'> | undefined
  readonly log?: Pick<CommandLog, 'problem'> | null
}

const waitsFor: Readonly<Record<BatchPhase, string>> = {
  keep: 'home to store them',
  read: 'home to read waiting commands',
  begin: 'their transaction to begin',
  handlers: "their handlers, or the handlers' statements",
  commit: 'their commit',
}

export class HealthChecks {
  readonly #sources: HealthCheckSources

  constructor(sources: HealthCheckSources) {
    this.#sources = sources
  }

  /** Includes the checks that pass. */
  async findings(): Promise<Finding[]> {
    const { home, tenants, relay, commands, costHistory } = this.#sources
    const deadLetters = readDeadLetters(home)
    const missingIndexes = this.#sources.findMissingIndexes?.() ?? []
    const found = (await Promise.all(this.detect(() => deadLetters).map(async ({ explain }) => explain()))).flat()
    const lacks = (...checks: string[]): boolean => found.every(({ check }) => !checks.includes(check))
    if (lacks('home', 'disk', 'in-doubt')) found.push(finding('home', 'ok', 'No batch is waiting for home.'))
    if (lacks('blocked-keys', 'held-row')) found.push(finding('blocked-keys', 'ok', 'None.'))
    if (lacks('tenants')) found.push(tenantsFinding(tenants.read(namedMax)))
    found.push(...(await missingIndexes), ...costFindings(costHistory.read(), commands), this.#sources.capacity.sustainableRateFinding)
    found.push(...(this.#sources.cancelChecker?.findings ?? []))
    const read = await deadLetters
    return [...found, ...eventFindings(relay.held, 'answer' in read ? read.answer.events : null), ...deadLetterFindings(read)]
  }

  /** Leaves out dead letters and unpublished events, because they are logged separately. */
  detect(deadLetters: () => Promise<ProbeResult<DeadLetterSummary>> = () => readDeadLetters(this.#sources.home)): DetectedProblem[] {
    const { home, backlog, stalls, tenants, writeHealth } = this.#sources
    const problems: DetectedProblem[] = []
    const report = (check: string, explain: DetectedProblem['explain'], hides: string[] = []): unknown =>
      problems.push({ check, explain, hides })
    const { work, lockBlocked: allLockBlocked } = stalls.read()
    const { slowCommits } = stalls
    const full = [writeHealth.diskFullError, work?.failure].find((error) => error?.code === 'disk-full')
    if (full != null) report('disk', () => [diskFullFinding(full.message)], ['held-row'])
    else if (work !== null && work.ms >= problemMsMin) report('home', async () => [await this.#currentWorkFinding(work)], ['held-row'])
    else if (slowCommits !== null) report('home', () => [slowCommitsFinding(slowCommits)])

    const { unavailableServers } = writeHealth
    if (unavailableServers.length > 0) report('database', () => unavailableServers.map(unavailableFinding))

    const lockBlocked = allLockBlocked.filter(({ ms }) => ms >= problemMsMin)
    const tables = (): [LockBlockedKey, ...LockBlockedKey[]][] =>
      groupsOf(lockBlocked, ({ database, table }) => `${database} ${table}`).slice(0, tablesMax)
    if (lockBlocked.length > 0) report('held-row', () => Promise.all(tables().map((keys) => this.#lockedRowFinding(keys))))

    const inDoubt = (home.inDoubt?.() ?? []).filter(({ ms }) => ms >= problemMsMin)
    if (inDoubt.length > 0) report('in-doubt', () => [inDoubtFinding(inDoubt)])

    const logProblem = this.#sources.log?.problem ?? null
    if (logProblem !== null && logProblem.ms >= problemMsMin) report('log', () => [logFinding(logProblem)])

    const cleanUp = home.blockedCleanup?.() ?? null
    if (cleanUp !== null) report('clean-up', async () => [await this.#cleanUpFinding(cleanUp)])

    const explained = new Set(allLockBlocked.map(({ key }) => key))
    const blocked = () => [...backlog.blocked()].filter(({ key, retryAt }) => retryAt === null || !explained.has(key))
    for (const { key, retryAt } of backlog.blocked()) {
      if (retryAt !== null && explained.has(key)) continue
      report('blocked-keys', async () => keyFindings(blocked(), await deadLetters()))
      break
    }

    const recent = tenants.read(namedMax)
    if (recent.refused >= floodRefusalsMin) report('tenants', () => [tenantsFinding(recent)])
    const { capacity, followUps, commands } = this.#sources
    return [...problems, ...capacity.detect(), ...followUpProblems(followUps.metrics, followUps.failingPerforms, commands)]
  }

  async #currentWorkFinding({ phase, phaseMs, ms, commands, failure }: CurrentWork): Promise<Finding> {
    const { databases, home } = this.#sources
    const details = { step: phase, ms: Math.round(ms), commands, ...(failure && { code: failure.code }) }
    const batch = commands === 0 ? 'Commands' : `A batch of ${pluralize(commands, 'command')}`
    if (failure === null && phaseMs < problemMsMin) {
      const slow = `The current work has taken ${formatElapsed(ms)} so far, in several steps. ${batch} last waited for ${waitsFor[phase]}.`
      return finding('home', 'warn', slow, 'Check again to see which step is slow. The slow step blocks all other commands.', details)
    }
    // After a failure, report the batch's total time, because the phases restart with each attempt.
    const waits = `${batch} waited ${formatElapsed(failure === null ? phaseMs : ms)} so far for ${waitsFor[phase]}.`
    const found =
      failure === null ? waits : `${waits} The last attempt failed: ${asSentence(failure.message.slice(0, quotedCharactersMax))}`
    const isOnlyFiles = databases.every(({ engine }) => engine === 'sqlite')
    // A SQLite home waits asynchronously only for a file lock. So if the owner is waiting to begin a transaction or to store
    // commands, the file must be locked.
    if (
      failure === null
        ? isOnlyFiles && (phase === 'begin' || phase === 'keep')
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
      const { found: holderText, remedy, holders } = await findLockHolders(this.#homeHandle, { table: null, row: null })
      if (holders[0]?.isSure === true)
        return finding('home', 'error', `${found} A lock blocks the work. ${holderText}`, remedy, { ...details, holders })
    }
    if (failure !== null) return finding('home', 'error', found, 'Check the database named in the error. The batch is retried.', details)
    if (phase === 'handlers')
      return finding('home', 'warn', found, 'Look for a slow handler or statement. It blocks all other commands.', details)
    return finding(
      'home',
      'error',
      found,
      'Check that the database is running. Also check its disk, its synchronous standbys, and the network to it.',
      details,
    )
  }

  get #homeHandle(): DatabaseHandle | undefined {
    const { databases, homeName } = this.#sources
    return databases.find(({ name }) => name === homeName)
  }

  async #cleanUpFinding({ database, table, ms }: BlockedCleanup): Promise<Finding> {
    const { found, remedy, holders } = await findLockHolders(this.#homeHandle, { table, row: null, byReaders: true })
    const message = `Expired outcomes still use disk space: ${table} in '${database}' could not be emptied for ${formatElapsed(ms)}. ${found}`
    const next = `The table is emptied when the lock is released. If the table stays locked for days, the disk fills or outcomesMax is reached. ${remedy}`
    return finding('clean-up', 'warn', message, next, { database, table, ms: Math.round(ms), holders })
  }

  /**
   * The keys wait for rows of one table. Only the lock of the first key, which has waited longest, is looked up. The
   * other keys may be waiting for other rows and sessions.
   */
  async #lockedRowFinding(group: readonly [LockBlockedKey, ...LockBlockedKey[]]): Promise<Finding> {
    const [{ key, database, table, row = null, command, ms }] = group
    const handle = this.#sources.databases.find(({ name }) => name === database)
    const { found, remedy, holders } = await findLockHolders(handle, { table, row })
    const keys = group.slice(0, namedMax).map(({ key }) => key)
    const what = `a row ${table === null ? '' : `of '${table}' `}in '${database}'`
    const waits = `${formatKeys([key], 1)} of '${command}' waited ${formatElapsed(ms)} so far for ${what}.`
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

function diskFullFinding(error: string): Finding {
  const found = `The disk is full, and commands are refused. ${asSentence(error.slice(0, quotedCharactersMax))}`
  return finding(
    'disk',
    'error',
    found,
    'Free disk space, but do not delete any database file. Commands are then accepted again automatically.',
  )
}

/** `events` is the number of unpublished events across all topics, or null if it could not be read from home. */
function eventFindings(held: readonly BlockedTopic[], events: number | null): Finding[] {
  const isFull = ({ error }: BlockedTopic): boolean => error.code === 'queue-full'
  const lasting = held.filter(({ ms }) => ms >= problemMsMin)
  const first = lasting.find((each) => !isFull(each)) ?? lasting[0]
  if (first === undefined) return []
  const { topic, error, ms } = first
  const more = lasting.length === 1 ? '' : ` The same applies to ${pluralize(lasting.length - 1, 'more topic')}.`
  const waiting = events === null ? '' : ` Waiting: ${pluralize(events, 'event')}.`
  return [
    finding(
      'events',
      isFull(first) ? 'warn' : 'error',
      `Nothing could be published to '${topic}' for ${formatElapsed(ms)}: ${asSentence(error.message.slice(0, quotedCharactersMax))}${more}${waiting}`,
      `Check ${isFull(first) ? "the topic's consumers" : 'the queue'}. No event is lost, but commands are refused once eventsMax is reached.`,
      { topic, code: error.code, ms: Math.round(ms), count: events },
    ),
  ]
}

function logFinding({ reason, ms }: NonNullable<CommandLog['problem']>): Finding {
  const found = `Commands have waited in their log for ${formatElapsed(ms)}. ${asSentence(reason)}`
  return finding('log', 'error', found, "Remove the cause before the topic's retention deletes the commands.", { ms: Math.round(ms) })
}

function unavailableFinding({ name, reason }: WriteHealth['unavailableServers'][number]): Finding {
  const found = `Commands that use '${name}' cannot be applied. ${asSentence(reason.slice(0, quotedCharactersMax))}`
  return finding('database', 'error', found, 'Check the database server, and the network between the server and this node.', {
    database: name,
  })
}

function slowCommitsFinding({ count, ms }: NonNullable<StallTracker['slowCommits']>): Finding {
  const averageMs = Math.round(ms / count)
  const found = `Commits are slow: the last ${count === 1 ? `took ${averageMs} ms` : `${count} took ${averageMs} ms each`}.`
  return finding('home', 'warn', found, "Check the database's disk and its synchronous standbys.", { step: 'commit', ms: averageMs })
}

function inDoubtFinding(inDoubt: ReturnType<NonNullable<Home['inDoubt']>>): Finding {
  const databases = [...new Set(inDoubt.flatMap((transaction) => transaction.databases))]
  const ms = Math.round(Math.max(...inDoubt.map((transaction) => transaction.ms)))
  return finding(
    'in-doubt',
    'error',
    `${pluralize(inDoubt.length, 'transaction')} decided up to ${formatElapsed(ms)} ago, and not confirmed by all of ${databases.map((name) => `'${name}'`).join(', ')}. Their outcomes are delayed.`,
    'Bring the database back. The transactions then finish automatically. To list them: headrace tx ls',
    { count: inDoubt.length, databases, ms },
  )
}

function tenantsFinding({ overMs, refused, greediest: topTenants }: RecentTenantCounts): Finding {
  if (topTenants.length === 0) return finding('tenants', 'info', 'No recent commands.')
  const sent = topTenants.map(
    (each) => `${JSON.stringify(each.tenant)} ${each.taken + each.refused}${each.refused === 0 ? '' : ` (${each.refused} refused)`}`,
  )
  const most = `Most commands in the last ${formatElapsed(overMs)}: ${sent.join(', ')}.`
  const details = { overMs: Math.round(overMs), refused, greediest: topTenants }
  if (refused === 0) return finding('tenants', 'info', most, undefined, details)
  return finding(
    'tenants',
    refused < floodRefusalsMin ? 'warn' : 'error',
    `More commands arrive than may be written: the owner refused ${pluralize(refused, 'command')}. ${most}`,
    'If another problem is reported, such as a limit that is reached, fix that problem first. Otherwise ask the first tenant to slow down, or change its limit in the `rates` option of the app.',
    details,
  )
}
