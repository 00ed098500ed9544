/**
 * Lets a SQLite file take part in transactions across several databases.
 *
 * SQLite cannot prepare a transaction, so the file is the home of every transaction that writes to it. The other
 * participants are prepared first, and then the file's commit stores the decision. A transaction can therefore write to
 * only one SQLite file.
 *
 * The file never contains an in-doubt transaction, because uncommitted changes disappear when their process exits. A
 * commit marker row proves to other processes that a transaction has committed.
 */
import type { ReadDatabase } from '../contract.ts'
import { checkInteger } from '../../std/options/bounds.ts'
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
import { fileLocation } from '../../connections/sqlite/file.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { abortError } from '../sql/abort-error.ts'
import { readHandle } from './database-handles.ts'
import { systemTables } from './system-tables/tables.ts'
import { sqliteScript } from '../../connections/sqlite/migration-steps.ts'
import { lastVersion } from '../../connections/migration-steps.ts'
import { checkGid, withAppSchema } from '../sql/system-tables.ts'
import { Connections, type ConnectionsOptions } from './connections.ts'

/** How long a call outside of a transaction waits for the write lock, before it fails with 'sql-busy'. */
const callWaitMs = 1_000
const raiseWaitMs = 1_000
const deleteBatchMax = 1_000
const timeoutMsMax = 3_600_000

export class SqliteParticipant implements Participant {
  readonly name: string
  readonly engine = 'sqlite'
  readonly location: string
  readonly canPrepare = false
  readonly canDecide = true
  readonly reader: ReadDatabase
  readonly #file: Connections
  readonly #options: ConnectionsOptions

  constructor(options: ConnectionsOptions) {
    this.name = options.name
    this.location = fileLocation(options.path)
    this.#options = options
    this.#file = new Connections(options)
    this.reader = readHandle((call) => this.#file.read(({ readMethods }) => readMethods.run(call)))
  }

  /** Ignores 'sql-busy' and 'disk-full', because a later call tries to open the file again. Throws any other error. */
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
    checkInteger('statementTimeoutMs', statementTimeoutMs, 1, timeoutMsMax)
    if (signal?.aborted === true) throw abortError(`SQLite '${this.name}'`, signal)
    checkEpochNumbers(epochs)
    const transaction = await this.#file.begin({ gid, waitMs: statementTimeoutMs, signal })
    try {
      this.#file.lifetime.throwIfClosed()
      transaction.systemTables.raiseEpochs(epochs)
    } catch (error) {
      transaction.writer.rollback()
      throw transaction.writer.handleError(error)
    }
    const branch = new SqliteBranch(this.#file, transaction, start)
    await this.#file.yieldIfDue()
    return branch
  }

  async commitPrepared(gid: string): Promise<void> {
    if ((await this.marker(gid)) === 'committed') return
    throw this.#heuristicError(gid, 'was supposed to be committed, but never committed. SQLite cannot prepare a branch')
  }

  async rollbackPrepared(gid: string): Promise<void> {
    if ((await this.settle(gid)) === 'aborted') return
    throw this.#heuristicError(gid, 'was supposed to be rolled back, but is marked as committed')
  }

  /** SQLite cannot prepare a transaction. */
  async prepared(): Promise<PreparedBranch[]> {
    await this.#file.open()
    return []
  }

  async marker(gid: string): Promise<BranchEnd | null> {
    checkGid(gid)
    return this.#file.read(({ committedTables }) => committedTables.marker(gid))
  }

  async settle(gid: string): Promise<BranchEnd> {
    const end = await this.marker(gid)
    if (end !== null) return end
    return this.#file.write(gid, callWaitMs, (systemTables) => {
      const found = systemTables.marker(gid)
      if (found === null) systemTables.mark(gid, 'aborted')
      return found ?? 'aborted'
    })
  }

  async decision(gid: string): Promise<Decision | null> {
    checkGid(gid)
    return this.#file.read(({ committedTables }) => committedTables.decision(gid))
  }

  async decideAbort(gid: string, participants: readonly string[], waitMs = callWaitMs): Promise<Decision> {
    const decision = await this.decision(gid)
    if (decision !== null) return decision
    return this.#file.write(gid, waitMs, (systemTables) => {
      const found = systemTables.decision(gid)
      if (found !== null) return found
      const abort: Decision = { gid, verdict: 'abort', participants: [...participants], decidedAt: Date.now() }
      systemTables.decide(abort)
      return abort
    })
  }

  decisions(prefix: string, limit: number): Promise<Decision[]> {
    return this.#file.read(({ committedTables }) => committedTables.decisions(prefix, limit))
  }

  async forget(gids: readonly string[]): Promise<void> {
    for (let from = 0; from < gids.length; from += deleteBatchMax) {
      const chunk = gids.slice(from, from + deleteBatchMax)
      await this.#file.write(chunk[0] as string, callWaitMs, (systemTables) => systemTables.forget(chunk))
    }
  }

  async raiseEpochs(epochs: readonly PartitionEpoch[]): Promise<void> {
    checkEpochNumbers(epochs)
    const [first] = epochs
    if (first === undefined) return
    await this.#file.write(`the epochs of ${first.deployment}`, raiseWaitMs, (systemTables) => systemTables.raiseEpochs(epochs))
  }

  migration(): string {
    const { schema } = this.#options
    // A list of migration steps is left out of the script. Each step is applied and recorded when the file is opened.
    return withAppSchema(sqliteScript(systemTables), typeof schema === 'string' ? schema : null)
  }

  migrate(): Promise<void> {
    return this.#file.migrate()
  }

  async check(): Promise<Finding[]> {
    const label = `SQLite '${this.name}'`
    try {
      const version = await this.#file.read(({ readMethods }) =>
        readMethods.run({ method: 'sql', parts: ['select sqlite_version() as version'], values: [] }),
      )
      const number = typeof version === 'number' ? undefined : version[0]?.version
      return [
        {
          name: 'version',
          level: 'ok',
          message: `${label} responds: version ${String(number)}, file ${this.#options.path}, every commit on disk (WAL, synchronous=FULL).`,
        },
        {
          name: 'prepare',
          level: 'ok',
          message: `${label} cannot prepare, so it is the home of every transaction that writes to it. A transaction can write to only one such file.`,
        },
        { name: 'tables', level: 'ok', message: `${label} has Headrace's tables, version ${lastVersion(systemTables)}.` },
      ]
    } catch (error) {
      const { message } = sqliteError(this.name, error)
      return [{ name: 'connection', level: 'error', message }]
    }
  }

  close(): Promise<void> {
    return this.#file.close()
  }

  #heuristicError(gid: string, what: string): HeadraceError {
    return new HeadraceError('transaction-heuristic', `The branch '${gid}' of SQLite '${this.name}' ${what}.`, {
      details: { database: this.name, gid },
    })
  }
}

function checkEpochNumbers(epochs: readonly PartitionEpoch[]): void {
  for (const { partition, epoch } of epochs) {
    checkInteger('partition', partition, 0, 2_147_483_647)
    checkInteger('epoch', epoch, 0, Number.MAX_SAFE_INTEGER)
  }
}
