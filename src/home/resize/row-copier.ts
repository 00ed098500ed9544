/**
 * Moves the rows that wait in the old homes to their new partitions, one bounded page at a time. Commands, dead letters
 * and follow-ups keep their positions and numbers, which are unique in the app. So each key keeps its order.
 */
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Entry } from '../contract.ts'
import { isOutgoingLane, outgoingLane, type StoredFollowUp, substituteKeyOf } from '../follow-up-contract.ts'
import type { Layout } from '../partition-contract.ts'
import { followUpsIn, insertFollowUps } from '../postgres/follow-up-statements.ts'
import { outcomesOf, type PostgresOutcomes, type RunQuery } from '../postgres/outcomes.ts'
import * as sql from '../postgres/statements.ts'
import type { TableRotation } from '../postgres/table-rotation.ts'
import type { ResizeTarget, Routable } from './contract.ts'

/** The limits of one page. The row that reaches the size limit is the last one. */
const pageRowsMax = 2_000
const pageBytesMax = 4 * 1024 ** 2

export const refusal = (message: string): HeadraceError => new HeadraceError('resize-refused', message)

export interface OldHome {
  readonly query: RunQuery
  readonly outcomes: PostgresOutcomes
  /** What the partition has received from the other partitions, and how far it has read a log. */
  readonly exchangeState: string | null
}

export interface NewHome {
  readonly query: RunQuery
  readonly identity: string
  readonly outcomes: PostgresOutcomes
  rotation: TableRotation
}

export type MovedCounts = Record<'commands' | 'deadLetters' | 'followUps' | 'deadEvents', number>

export interface RowCopierDependencies {
  readonly old: readonly OldHome[]
  readonly homes: readonly NewHome[]
  readonly target: ResizeTarget
  readonly rules: Layout['rules']
  readonly openMs: number
  /** The highest position of the old homes. */
  readonly position: number
}

/** Each table has the column that orders it, the column with the bulk of a row, and any further expressions to select. */
const tables = {
  command: ['position', 'entry', ', (select retry_at from headrace.headrace_blocked_key where key = page.key)'],
  dead_letter: ['position', 'letter', ''],
  follow_up: ['number', 'body', ''],
  event: ['n', 'event', ''],
} as const

/** Yields the rows of a table in order, and then deletes them. */
async function* takePages({ query }: OldHome, table: keyof typeof tables): AsyncGenerator<readonly Row[]> {
  const [order, bulk, more] = tables[table]
  const text = `select * from (select *, sum(octet_length(${bulk})) over (order by ${order}) - octet_length(${bulk}) as before ${more}
from (select * from headrace.headrace_${table} where ${order} > $1::bigint order by ${order} limit $2) as page) as summed
where before < $3 order by ${order}`
  for (let after = Number.MIN_SAFE_INTEGER; ;) {
    const [rows = []] = await query([sql.uncachedQuery(text, after, pageRowsMax, pageBytesMax)])
    if (rows.length === 0) return
    yield rows
    const last = Number(rows.at(-1)?.[order])
    await query([sql.uncachedQuery(`delete from headrace.headrace_${table} where ${order} > $1 and ${order} <= $2`, after, last)])
    after = last
    crashPoint('resize.between-pages')
  }
}

const usedName = (names: readonly string[]): PipelineStatement =>
  sql.uncachedQuery('select name from headrace.headrace_follow_up where name = any($1::text[]) limit 1', sql.list(names))

/** What a refusal calls each kind of row, and how an operator removes such a row. */
const kinds = {
  command: ['The waiting command at position', 'Let the app apply it first. If its key is blocked, see headrace dlq ls.'],
  deadLetter: ['The dead letter at position', 'Redrive or drop it with headrace dlq.'],
  followUp: ['The follow-up with the number', 'Wait until it has run, or cancel it with headrace scheduled.'],
} as const

function refuseRow(kind: keyof typeof kinds, number: number, reason: string): never {
  throw refusal(`${kinds[kind][0]} ${number} cannot be moved. ${reason} ${kinds[kind][1]}`)
}

export class RowCopier {
  readonly counts: MovedCounts = { commands: 0, deadLetters: 0, followUps: 0, deadEvents: 0 }
  /** The highest position that has been used. */
  position: number
  readonly #dependencies: RowCopierDependencies

  constructor(dependencies: RowCopierDependencies) {
    this.#dependencies = dependencies
    this.position = dependencies.position
  }

  /** Throws 'resize-refused' if a row cannot be moved. */
  async copyAll(): Promise<void> {
    const { old, homes } = this.#dependencies
    for (const home of old) for await (const rows of takePages(home, 'command')) await this.#copyCommands(home, rows)
    // Dead letters come after all commands, because a dead letter's block of a key replaces any retry time.
    for (const [index, home] of old.entries()) {
      for await (const rows of takePages(home, 'dead_letter')) await this.#copyDeadLetters(home, rows)
      for await (const rows of takePages(home, 'follow_up')) await this.#copyFollowUps(index, rows)
      for await (const rows of takePages(home, 'event')) {
        const events = sql.eventsIn(rows).map((event) => ({ ...event, n: ++this.counts.deadEvents }))
        await homes[index % homes.length]?.query([sql.reinsertEvents(events)])
      }
      await home.query([sql.write('delete from headrace.headrace_blocked_key')])
    }
  }

  #homeOf(kind: keyof typeof kinds, number: number, row: Routable & Pick<Entry, 'followUp'>): NewHome {
    const { homes, target, rules } = this.#dependencies
    // A substitute key does not begin with the routing value.
    const key = row.followUp && row.key === substituteKeyOf(row.followUp) ? undefined : row.key
    const index = target.partitionOf({ ...row, key }, Object.hasOwn(rules, row.command) ? rules[row.command] : undefined)
    return typeof index === 'string' ? refuseRow(kind, number, index) : (homes[index] as NewHome)
  }

  /** A caller may use one id in several partitions. The new owner would take the second command for a repeat of the first. */
  async #refuseSharedIds(kind: keyof typeof kinds, from: OldHome, entries: readonly Pick<Entry, 'id' | 'position'>[]): Promise<void> {
    const ids = entries.map(({ id }) => id)
    for (const home of this.#dependencies.old) {
      if (home === from) continue
      const [waiting = []] = await home.query([sql.knownAmong(ids)])
      const known = new Set([...sql.knownIn(waiting).keys(), ...(await home.outcomes.find(ids, home.query)).keys()])
      const shared = entries.find(({ id }) => known.has(id))
      if (shared !== undefined) refuseRow(kind, shared.position, 'Its id was also used with another routing value.')
    }
  }

  async #copyCommands(from: OldHome, rows: readonly Row[]): Promise<void> {
    const entries = sql.entriesIn(rows)
    await this.#refuseSharedIds('command', from, entries)
    const commands = entries.map((entry, at) => ({
      entry,
      isParked: rows[at]?.['parked'] === true,
      retryAt: Number(rows[at]?.['retry_at']),
    }))
    for (const [home, own] of Map.groupBy(commands, ({ entry }) => this.#homeOf('command', entry.position, entry))) {
      const select = (parked: boolean): Entry[] => own.flatMap(({ entry, isParked }) => (isParked === parked ? [entry] : []))
      const blocked = new Map(own.flatMap(({ entry: { key }, isParked, retryAt }) => (isParked ? [[key, { key, retryAt }] as const] : [])))
      await home.query([
        sql.insertCommands(select(false), false),
        sql.insertCommands(select(true), true),
        sql.blockKeys([...blocked.values()]),
      ])
    }
    this.counts.commands += rows.length
  }

  /** The outcome moves with its dead letter, because a redrive deletes the outcome, and because it must outlast the retention period. */
  async #copyDeadLetters(from: OldHome, rows: readonly Row[]): Promise<void> {
    const deadLetters = sql.deadLettersIn(rows)
    await this.#refuseSharedIds('deadLetter', from, deadLetters)
    for (const [home, own] of Map.groupBy(deadLetters, (each) => this.#homeOf('deadLetter', each.position, each))) {
      const hits = await from.outcomes.findHits([...new Set(own.map(({ id }) => id))], from.query)
      if (hits.length > 0) await from.query(from.outcomes.deleteStatements(hits))
      const { parts, rotation } = home.outcomes.insert(home.rotation, [...outcomesOf(hits).values()], this.#dependencies.openMs)
      const keys = new Set(own.flatMap(({ key, blocks }) => (blocks ? [key] : [])))
      await home.query([...parts, sql.insertDeadLetters(own), sql.blockKeys([...keys].map((key) => ({ key, retryAt: null })))])
      home.rotation = rotation
    }
    this.counts.deadLetters += rows.length
  }

  async #copyFollowUps(from: number, rows: readonly Row[]): Promise<void> {
    const followUps = followUpsIn(rows).flatMap((row) => (isOutgoingLane(row.lane) ? this.#receive(from, row) : [row]))
    for (const [home, own] of Map.groupBy(followUps, (row) => this.#homeOf('followUp', row.number, { ...row, key: undefined }))) {
      const [[used] = []] = await home.query([usedName(own.flatMap(({ name }) => name ?? []))])
      if (used !== undefined)
        throw refusal(
          `Two follow-ups have the name ${JSON.stringify(used['name'])}, and would be in one partition. Wait until one has run, or cancel it with headrace scheduled.`,
        )
      await home.query([insertFollowUps(own)])
    }
    this.counts.followUps += followUps.length
  }

  /** A row in transit gets a new number, which places it behind the rows that its old target has already received. */
  #receive(from: number, row: StoredFollowUp): StoredFollowUp[] {
    const { old, target } = this.#dependencies
    const oldTarget = old.find((_, index) => outgoingLane(index) === row.lane)
    const received = target.receive(row, from, oldTarget?.exchangeState ?? null)
    return received === null ? [] : [{ ...received, number: ++this.position }]
  }
}
