/**
 * A SQLite file as a participant of global transactions.
 *
 * SQLite has no prepare, so the file is home of every transaction that writes
 * to it: the others are prepared, and the commit of the file carries the
 * decision. A transaction may write to one such file.
 *
 * There is nothing in doubt in the file itself: a branch that has not committed
 * is gone with its process. The marker tells others that it has.
 */
import type { ReadDatabase } from '../contract.ts'
import { checkWhole } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type {
  Branch,
  BranchEnd,
  BranchStart,
  Decision,
  PartitionEpoch,
  Finding,
  Participant,
  PreparedBranch,
} from '../participant-contract.ts'
import { SqliteBranch } from './branch.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { givenUp } from '../sql/abort-error.ts'
import { readHandle } from './handle.ts'
import { ownTables } from './system-tables/tables.ts'
import { sqliteScript } from '../../connections/sqlite/migration-steps.ts'
import { lastVersion } from '../../connections/migration-steps.ts'
import { checkGid, withSchema } from '../sql/system-tables.ts'
import { Connections, type ConnectionsOptions } from './connections.ts'

/** How long a call outside of a branch waits for a writer, in milliseconds; then it is 'sql-busy', and worth another call. */
const callWaitMs = 1_000
/** How long epochs wait for the branches that hold the file, in milliseconds. */
const raiseWaitMs = 1_000
/** Markers and decisions dropped in one commit, at most. */
const forgetMax = 1_000
const timeoutMsMax = 3_600_000

export class SqliteParticipant implements Participant {
  readonly name: string
  readonly engine = 'sqlite'
  readonly canPrepare = false
  readonly canDecide = true
  readonly reader: ReadDatabase
  readonly #file: Connections
  readonly #options: ConnectionsOptions

  constructor(options: ConnectionsOptions) {
    this.name = options.name
    this.#options = options
    this.#file = new Connections(options)
    this.reader = readHandle((verb) => this.#file.read(({ reads }) => reads.run(verb)))
  }

  /** Opens the file. Throws what no second try mends: a file that belongs to an app, that cannot be read, or is none of SQLite. */
  async open(): Promise<void> {
    try {
      await this.#file.open()
    } catch (error) {
      if (HeadraceError.is(error) && (error.code === 'sql-busy' || error.code === 'disk-full')) return
      await this.close()
      throw error
    }
  }

  async begin({ epochs = [], ...start }: BranchStart): Promise<Branch> {
    const { gid, statementTimeoutMs, signal } = start
    checkGid(gid)
    checkWhole('statementTimeoutMs', statementTimeoutMs, 1, timeoutMsMax)
    if (signal?.aborted === true) throw givenUp(`SQLite '${this.name}'`, signal)
    checkEpochNumbers(epochs)
    const writing = await this.#file.begin({ gid, waitMs: statementTimeoutMs, signal })
    try {
      this.#file.life.check()
      writing.own.raiseEpochs(epochs)
    } catch (error) {
      writing.writer.rollback()
      throw writing.writer.failed(error)
    }
    const branch = new SqliteBranch(this.#file, writing, start)
    await this.#file.breathe()
    return branch
  }

  async commitPrepared(gid: string): Promise<void> {
    if ((await this.marker(gid)) === 'committed') return
    throw this.#heuristic(gid, 'was supposed to be committed, but never committed. SQLite cannot prepare a branch')
  }

  async rollbackPrepared(gid: string): Promise<void> {
    if ((await this.settle(gid)) === 'aborted') return
    throw this.#heuristic(gid, 'was supposed to be rolled back, but is marked as committed')
  }

  /** None, ever. */
  async prepared(): Promise<PreparedBranch[]> {
    await this.#file.open()
    return []
  }

  async marker(gid: string): Promise<BranchEnd | null> {
    checkGid(gid)
    return this.#file.read(({ seen }) => seen.marker(gid))
  }

  async settle(gid: string): Promise<BranchEnd> {
    const end = await this.marker(gid)
    if (end !== null) return end
    return this.#file.write(gid, callWaitMs, (own) => {
      const found = own.marker(gid)
      if (found === null) own.mark(gid, 'aborted')
      return found ?? 'aborted'
    })
  }

  async decision(gid: string): Promise<Decision | null> {
    checkGid(gid)
    return this.#file.read(({ seen }) => seen.decision(gid))
  }

  async decideAbort(gid: string, participants: readonly string[]): Promise<Decision> {
    const decision = await this.decision(gid)
    if (decision !== null) return decision
    return this.#file.write(gid, callWaitMs, (own) => {
      const found = own.decision(gid)
      if (found !== null) return found
      const abort: Decision = { gid, verdict: 'abort', participants: [...participants], decidedAt: Date.now() }
      own.decide(abort)
      return abort
    })
  }

  decisions(prefix: string, limit: number): Promise<Decision[]> {
    return this.#file.read(({ seen }) => seen.decisions(prefix, limit))
  }

  async forget(gids: readonly string[]): Promise<void> {
    for (let from = 0; from < gids.length; from += forgetMax) {
      const some = gids.slice(from, from + forgetMax)
      await this.#file.write(some[0] as string, callWaitMs, (own) => own.forget(some))
    }
  }

  async raiseEpochs(epochs: readonly PartitionEpoch[]): Promise<void> {
    checkEpochNumbers(epochs)
    const [first] = epochs
    if (first === undefined) return
    await this.#file.write(`the epochs of ${first.deployment}`, raiseWaitMs, (own) => own.raiseEpochs(epochs))
  }

  migration(): string {
    const { schema } = this.#options
    // Steps are applied when the file is opened, each with its number.
    return withSchema(sqliteScript(ownTables), typeof schema === 'string' ? schema : null)
  }

  migrate(): Promise<void> {
    return this.#file.migrate()
  }

  async check(): Promise<Finding[]> {
    const about = `SQLite '${this.name}'`
    try {
      const version = await this.#file.read(({ reads }) => reads.run({ verb: 'sql', parts: ['select sqlite_version()'], values: [] }))
      const [number] = typeof version === 'number' ? [] : version.values
      return [
        {
          name: 'version',
          level: 'ok',
          message: `${about} responds: version ${String(number)}, file ${this.#options.path}, every commit on disk (WAL, synchronous=FULL).`,
        },
        {
          name: 'prepare',
          level: 'ok',
          message: `${about} cannot prepare, so it is the home of every transaction that writes to it. A transaction can write to only one such file.`,
        },
        { name: 'tables', level: 'ok', message: `${about} has Headrace's tables, version ${lastVersion(ownTables)}.` },
      ]
    } catch (error) {
      const { message } = sqliteError(this.name, error)
      return [{ name: 'connection', level: 'error', message }]
    }
  }

  close(): Promise<void> {
    return this.#file.close()
  }

  #heuristic(gid: string, what: string): HeadraceError {
    return new HeadraceError('transaction-heuristic', `The branch '${gid}' of SQLite '${this.name}' ${what}.`, {
      details: { database: this.name, gid },
    })
  }
}

function checkEpochNumbers(epochs: readonly PartitionEpoch[]): void {
  for (const { partition, epoch } of epochs) {
    checkWhole('partition', partition, 0, 2_147_483_647)
    checkWhole('epoch', epoch, 0, Number.MAX_SAFE_INTEGER)
  }
}
