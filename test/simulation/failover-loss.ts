/**
 * Tracks what the failovers of the app's servers have lost, in the form that the rules need for their checks.
 *
 * If the app has several databases, a batch is *damaged* when one server has lost its part of the batch. The other
 * servers keep their parts. No guarantee applies to the commands of a damaged batch, except that Headrace must report
 * the loss. The rules therefore check the databases as they would be without the damaged batches.
 */
import { storedName } from './postgres/schemas.ts'
import type { Commit, Postgres } from './postgres/server.ts'
import type { Changes } from './postgres/standby.ts'
import type { Row } from './postgres/wire.ts'
import type { FinalState, Rule } from './rules/rule.ts'

/** What a batch has committed on one server. */
interface BatchPart {
  readonly server: string
  readonly gid: string
  readonly changes: Changes
  /** The amounts by which the counters have risen. */
  readonly increments: ReadonlyMap<string, number>
}

/** Extracts the id that the caller chose from the scoped id under which home stores a command. */
const callerId = (scoped: unknown): string => String(scoped).split('/').slice(2).join('/')
const writtenRows = (changes: Changes, table: string): Row[] => [...(changes.get(table)?.values() ?? [])].filter((row) => row !== null)

/** Returns the id of the two-phase commit that the changes belong to. Home writes the decision, and the other servers write a marker. */
function gidOf(changes: Changes): string | null {
  const row =
    writtenRows(changes, 'headrace_branch').find(({ committed }) => committed === true) ??
    writtenRows(changes, 'headrace_decision').find(({ verdict }) => verdict === 'commit')
  return row === undefined ? null : String(row['gid'])
}

/** Returns the ids of the commands that the changes store or apply. */
const commandIdsOf = (changes: Changes): string[] =>
  [...changes.keys()].flatMap((table) => {
    if (table === 'step') return writtenRows(changes, table).map(({ id }) => String(id))
    return /^headrace_(command|outcome)/.test(table) ? writtenRows(changes, table).map(({ id }) => callerId(id)) : []
  })

export class FailoverLosses {
  readonly #servers: readonly Postgres[]
  readonly #rules: Required<Rule>
  #parts: BatchPart[] = []
  /** The gids of the damaged batches. */
  readonly #damaged = new Set<string>()
  #counters = new Map<string, number>()

  constructor(servers: readonly Postgres[], rules: Required<Rule>) {
    this.#servers = servers
    this.#rules = rules
  }

  /** Records a commit, and reports it to the rules. */
  readonly committed = (commit: Commit): void => {
    const { server, changes } = commit
    const increments = new Map<string, number>()
    for (const { name, n } of writtenRows(changes, 'counter')) {
      increments.set(String(name), Number(n) - (this.#counters.get(String(name)) ?? 0))
      this.#counters.set(String(name), Number(n))
    }
    this.#rules.committed(commit)
    const gid = gidOf(changes)
    if (gid === null) return
    this.#parts.push({ server, gid, changes, increments })
    // A server may commit its part after another server has lost its part.
    if (this.#damaged.has(gid)) this.#report(server, commandIdsOf(changes))
  }

  /** Records the transactions that a server had committed or prepared, and that its standby lacks. */
  lost(server: string, transactions: readonly Changes[]): void {
    const gids = new Set(transactions.map(gidOf).filter((gid) => gid !== null))
    for (const gid of gids) this.#damaged.add(gid)
    const otherParts = this.#parts.filter(({ gid }) => gids.has(gid)).map(({ changes }) => changes)
    this.#parts = this.#parts.filter(({ changes }) => !transactions.includes(changes))
    this.#counters = new Map(this.#rows('counter').map(({ name, n }) => [String(name), Number(n)]))
    this.#report(server, [...transactions, ...otherParts].flatMap(commandIdsOf))
  }

  /** Returns the servers that have a part of a damaged batch. */
  get serversAhead(): ReadonlySet<string> {
    return new Set(this.#parts.filter(({ gid }) => this.#damaged.has(gid)).map(({ server }) => server))
  }

  /** Returns the rows of the app without the writes of the damaged batches. */
  undamagedRows(): Pick<FinalState, 'steps' | 'counters'> {
    const parts = this.#parts.filter(({ gid }) => this.#damaged.has(gid))
    const counters = new Map(this.#counters)
    for (const { increments } of parts) for (const [key, by] of increments) counters.set(key, (counters.get(key) ?? 0) - by)
    return { counters, steps: stepsOf(this.#undamagedSteps()) }
  }

  #undamagedSteps(): Row[] {
    const damaged = new Set(this.#parts.flatMap(({ gid, changes }) => (this.#damaged.has(gid) ? writtenRows(changes, 'step') : [])))
    return this.#rows('step').filter((row) => !damaged.has(row))
  }

  #rows(table: string): Row[] {
    return this.#servers.flatMap((server) => server.rows(table))
  }

  #report(server: string, ids: readonly string[]): void {
    const present = new Set([
      ...this.#undamagedSteps().map(({ id }) => String(id)),
      ...this.#rows('headrace_command').map(({ id }) => callerId(id)),
    ])
    this.#rules.lost({
      server,
      ids: new Set(ids),
      survivingIds: new Set(ids.filter((id) => present.has(id))),
      counters: this.#counters,
      epochOf: (partition) =>
        Math.max(...this.#servers.map(({ table }) => Number(table(storedName('headrace_home', partition)).get(1)?.['epoch'] ?? 0))),
    })
  }
}

export const stepsOf = (rows: readonly Readonly<Record<string, unknown>>[]): FinalState['steps'] =>
  rows.map((row) => ({ id: String(row['id']), key: String(row['name']), n: Number(row['n']) }))
