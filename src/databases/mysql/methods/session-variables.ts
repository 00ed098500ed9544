/**
 * Keeps the session state of one scope from the next one. A scope is a command, a query's snapshot, or a single read. A
 * variable such as `@tenant` belongs to the session, and no rollback clears it. So after a scope whose statements or
 * stored programs may have assigned one, the variables are *reset*.
 *
 * A reset restores the originals, which are the values that a pool or `init_connect` has given the new session. It
 * takes the names from the server's list of the session's variables. If the account cannot read that list, they come
 * from the app's statements and from the bodies of stored programs. A reset also restores some settings, which a
 * program may change.
 *
 * A *check* finds what the resets have missed: a program that is too new to be known, a hidden program whose variables
 * are not listed, another setting, or a temporary table. The session is then *spoiled*. It is closed, and a batch that
 * has shared it is split.
 *
 * On MariaDB, a check costs the server about 0.8 ms, which is more than a small transaction. The commands of a batch
 * usually share that cost, but each transaction of a coordinator pays it alone.
 */
import { type Connection, type ConnectionState, type RunOptions, runAll } from '../../../connections/mysql/connection.ts'
import { type Result, rowsOf } from '../../../connections/mysql/results.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isRead, type TableCall } from '../../sql/method-call.ts'
import { type Programs, readPrograms } from '../catalog/program-summary.ts'
import { SequenceReaders } from '../catalog/sequence-readers.ts'
import { programsVersionQuery } from '../catalog/stored-programs.ts'
import { clearingStatements, fitsMysqlList, readVariableList, unsetValue, variableValuesQuery } from '../catalog/variable-list.ts'
import type { QueryFunction } from '../system-tables/location.ts'
import { clearLastResultsSql, readsLastStatement } from './last-results.ts'
import { mayCallRoutine } from './raw-sql.ts'
import { SequenceGuard } from './sequence-guard.ts'
import { assignedBy, variableNamed, variablesIn } from './user-variables.ts'

const writeKeyword = /\b(?:insert|replace|update|delete)\b/i

/** The settings that programs usually change. The server itself restores the SQL mode after a program. */
const settings = `time_zone foreign_key_checks unique_checks sql_select_limit sql_auto_is_null sql_safe_updates group_concat_max_len
  div_precision_increment lc_time_names default_week_format`.split(/\s+/)
const settingExpressions = settings.map((name) => `@@session.${name}`)

/** MySQL's optimizer trace marks a statement that has run a program which the account may not see. It records this many statements. */
const tracesMax = 10_000
const startTraces = `optimizer_trace_max_mem_size = 0, optimizer_trace_offset = 0, optimizer_trace_limit = ${tracesMax}`
const tracesQuery =
  'select coalesce(max(insufficient_privileges), 0) as is_marked, count(*) as count from information_schema.optimizer_trace'

/** A program can create no other table than a temporary one. MariaDB counts those separately. */
const createdTablesQuery = "show session status like 'Com_create_t%able'"

/** What a call may do to the session. */
export interface Effects {
  readonly mayAssign: boolean
  readonly mayRunHidden: boolean
}

/** A reset leaves the variables in the list, as NULL. */
const stateTextOf = (results: readonly Result[]): string =>
  JSON.stringify(results.map((result) => rowsOf(result).filter((row) => row['value'] !== null)))

export class SessionVariables {
  /** The scope that may have assigned a variable since the last reset. */
  assigner: object | null = null
  /** The scope to which the session's last results belong (`last-results.ts`). Null if they have been cleared. */
  lastScope: object | null = null
  /** True if a call of the app has run since the last check that the session has passed. */
  needsCheck = false
  /** The scope whose calls are assumed to have assigned nothing, although no check has confirmed it. `this` stands for several. */
  #unconfirmed: object | null = null
  #isSpoiled = false
  /** True if a call since the last check may have run a hidden program. */
  #needsTraces = false
  #programs: Programs
  /** The results of `#stateQueries` in the new session. */
  #cleanState = ''
  #createdTables = ''
  /** The number of listed variables at the last check. Null if a known program may have added some since. */
  #listLength: number | null = null
  readonly #state: ConnectionState
  readonly #multiStatements: boolean
  /** Maps a variable or a setting to the expression for its original. */
  readonly #originals = new Map<string, string>()
  /** The variables whose originals a session could not save in time. All sessions of a guard share this set. */
  readonly #savedAtStart: Set<string>
  readonly #sequences: SequenceGuard | null

  constructor(state: ConnectionState, programs: Programs, multiStatements: boolean, savedAtStart: Set<string>, readers: SequenceReaders) {
    this.#sequences = programs.isMariadb ? new SequenceGuard(readers) : null
    this.#state = state
    this.#savedAtStart = savedAtStart
    this.#programs = programs
    this.#multiStatements = multiStatements
  }

  async start(connection: Connection, options: RunOptions): Promise<void> {
    const { list, variables } = this.#programs
    const query: QueryFunction = async (text) => rowsOf((await connection.run(text, options))[0])
    const names = list === null ? variables : (await readVariableList(query, list)).map(variableNamed)
    await this.#saveOriginals([...settingExpressions, ...names, ...this.#savedAtStart], connection, options)
    const watch = `set session_track_system_variables = '*', last_insert_id = 0${this.#canTrace ? `, ${startTraces}` : ''}`
    const statements = [watch, 'show session variables', createdTablesQuery, ...this.#stateQueries]
    const [, all, created, ...state] = await runAll(connection, statements, this.#multiStatements, options)
    this.#cleanState = stateTextOf(state)
    this.#createdTables = stateTextOf([created as Result])
    this.#listLength = rowsOf(state[1]).length
    for (const row of rowsOf(all)) connection.state.expectedSettings.set(String(row['Variable_name']), String(row['Value']))
    connection.state.changedSettings.clear()
  }

  /** Returns false if the programs now use other variables, whose originals this session may have lost, or its last numbers. */
  adopt(programs: Programs): boolean {
    if (programs === this.#programs) return true
    if (programs.readsLastNumber && !this.#programs.readsLastNumber) return false
    if (programs.list !== this.#programs.list || String(programs.variables) !== String(this.#programs.variables)) return false
    this.#programs = programs
    return true
  }

  effectsOf(call: TableCall): Effects {
    const { table } = call
    const { mayRun, mayRunHidden, list } = this.#programs
    this.#sequences?.record(table, this.#state.readOnly)
    const writes = !isRead(call)
    return { mayAssign: mayRun(table, writes), mayRunHidden: list === null && mayRunHidden(table, writes) }
  }

  /** Returns true if the call needs a check first, because its reset would remove the signs of an unknown program. */
  mustCheckBefore({ mayAssign }: Effects, scope: object): boolean {
    return mayAssign && this.#programs.list !== null && this.#unconfirmed !== null && this.#unconfirmed !== scope
  }

  /** Call this before a call of the app is sent. Returns the options for its statements. */
  async enter(effects: Effects, scope: object, connection: Connection, options: RunOptions): Promise<RunOptions> {
    if (this.mustCheckBefore(effects, scope)) await this.check(connection, options, [], false)
    const isTraced = this.record(effects, scope) || (this.#canTrace && connection.state.readOnly)
    return isTraced ? { ...options, isTraced: true } : options
  }

  /** Like `enter`, but sends nothing. Returns true if the call must be traced. */
  record({ mayAssign, mayRunHidden }: Effects, scope: object): boolean {
    this.needsCheck = true
    if (mayAssign) [this.assigner, this.#unconfirmed, this.#listLength] = [scope, null, null]
    else if (this.assigner === null) this.#unconfirmed = (this.#unconfirmed ?? scope) === scope ? scope : this
    this.#isSpoiled ||= (mayRunHidden && !this.#canTrace) || (this.#programs.readsLastNumber && !this.#state.readOnly)
    this.#needsTraces ||= mayRunHidden
    return mayRunHidden && this.#canTrace
  }

  /** Like `enter`, for the `words` of an app's statement. */
  async enterSql(words: string, scope: object, connection: Connection, options: RunOptions): Promise<RunOptions> {
    const { list, mayRun, mayRunHidden, isMariadb, hasDynamicSql } = this.#programs
    this.#sequences?.record(words, this.#state.readOnly)
    const tooLong = list === null || isMariadb || !words.includes('@') ? undefined : variablesIn(words).find((name) => !fitsMysqlList(name))
    if (tooLong !== undefined)
      throw new HeadraceError('statement-refused', `The name of the variable ${tooLong} has more than 64 bytes. Shorten it for MySQL.`)
    // For its binary log, MySQL creates a variable that a write only reads.
    if (words.includes('@')) this.#listLength = null
    const names = assignedBy(words)
    const unsaved = list === null ? names.filter((name) => !this.#originals.has(name)) : []
    if (!readsLastStatement.test(words)) await this.#saveOriginals(unsaved, connection, options)
    else for (const name of unsaved) this.#savedAtStart.add(name)
    this.#isSpoiled ||= unsaved.some((name) => !this.#originals.has(name)) || (hasDynamicSql && /^\W*call\b/i.test(words))
    for (const name of names) if (!this.#originals.has(name)) this.#originals.set(name, unsetValue(isMariadb))
    const [calls, writes] = [mayCallRoutine(words), writeKeyword.test(words)]
    const effects = {
      mayAssign: names.length > 0 || calls || mayRun(words, writes),
      mayRunHidden: list === null && (mayRunHidden(words, writes) || (calls && !this.#programs.seesAll)),
    }
    const needsStatement = this.mustCheckBefore(effects, scope) || (effects.mayRunHidden && connection.state.isTraced !== true)
    if (!needsStatement || !readsLastStatement.test(words)) return this.enter(effects, scope, connection, options)
    this.record(effects, scope)
    this.#isSpoiled = true
    return options
  }

  /** Call this before the raw client is used, whose statements are not known. */
  enterRaw(scope: object): void {
    this.#sequences?.record('', false)
    this.record({ mayAssign: true, mayRunHidden: false }, scope)
    this.#isSpoiled ||= this.#programs.list === null
  }

  /** Copies the values to further variables on the server, which keeps their types. */
  async #saveOriginals(names: readonly string[], connection: Connection, options: RunOptions): Promise<void> {
    const unsaved = [...new Set(names)].filter((name) => !this.#originals.has(name))
    if (unsaved.length === 0) return
    const copies = unsaved.map((name, index) => [name, `@headrace_original_${this.#originals.size + index}`] as const)
    const statements = [
      `set ${copies.map(([name, copy]) => `${copy} = ${name}`).join(', ')}`,
      `select concat(${copies.map(([, copy]) => `if(${copy} is null, 'y', 'n')`).join(', ')}) as is_unset`,
    ]
    const isUnset = String(rowsOf((await runAll(connection, statements, this.#multiStatements, options))[1])[0]?.['is_unset'])
    for (const [index, [name, copy]] of copies.entries())
      this.#originals.set(name, isUnset[index] === 'y' ? unsetValue(this.#programs.isMariadb) : copy)
  }

  /** Returns a text that changes with the variables that a stored program may assign. */
  async readAssigned(connection: Connection, options: RunOptions): Promise<string> {
    const { list, variables } = this.#programs
    if (this.assigner === null || (list === null && variables.length === 0)) return ''
    const text = list === null ? `select ${variables.map((name) => `hex(${name})`).join()}` : variableValuesQuery(list)
    return stateTextOf(await connection.run(text, { ...options, shape: 'the values of user variables' }))
  }

  needsReset(scope: object): boolean {
    return this.assigner !== null && this.assigner !== scope
  }

  /** Returns the statements that must run before the scope uses the last results. */
  clearingFor(scope: object): string[] {
    return (this.lastScope ?? scope) === scope || this.#state.readOnly ? [] : [clearLastResultsSql]
  }

  /** Call this before each call of the app. Resets the variables of another scope, and clears its last results. */
  async switchTo(scope: object, connection: Connection, options: RunOptions): Promise<void> {
    const needsReset = this.needsReset(scope)
    const statements = [...(needsReset ? this.resetStatements() : []), ...this.clearingFor(scope)]
    if (statements.length > 0)
      await runAll(connection, statements, this.#multiStatements, { ...options, shape: 'the reset of the session' })
    if (needsReset) this.assigner = null
    this.lastScope = scope
  }

  resetStatements(): string[] {
    const { list, isMariadb } = this.#programs
    // The server may take two names for the same variable. The value that was saved first is then the original.
    const assignments = [...this.#originals].reverse().map(([name, original]) => `${name} = ${original}`)
    return [...(list === null ? [] : clearingStatements(list, isMariadb)), `set ${assignments.join(', ')}`]
  }

  /**
   * Resets the variables if needed. Returns false if the session is spoiled. The statements in `then` run afterwards in
   * any case, in the same round trip.
   */
  async check(connection: Connection, options: RunOptions, then: readonly string[] = [], endsScope = true): Promise<boolean> {
    const run = (statements: readonly string[]): Promise<Result[]> =>
      runAll(connection, statements, this.#multiStatements, { shape: 'the check of the session', ...options })
    const { readOnly, isTraced, changedSettings } = connection.state
    if (this.needsCheck && readOnly && isTraced === true && this.assigner === null && !this.#isSpoiled) {
      // The version is slow to read. A program would have added traces to that of a query's only statement, or marked it.
      const [traces] = rowsOf((await run([tracesQuery, `set ${startTraces}`]))[0])
      this.needsCheck = Number(traces?.['is_marked']) === 1 || Number(traces?.['count']) !== 1
    }
    if (!this.needsCheck || this.#isSpoiled) {
      if (then.length > 0) await run(then)
      return !this.#isSpoiled
    }
    const programs = this.#programs
    const reset = this.assigner === null ? [] : this.resetStatements()
    const state = this.#stateQueries
    const created = endsScope && !readOnly ? [createdTablesQuery] : []
    // The traces are read before they include the query for the version, and the SET clears them.
    const unlisted = programs.list === null ? [this.#canTrace ? tracesQuery : 'select 0', programsVersionQuery(readOnly)] : []
    // The response to a SET reports the settings that a function has changed during a SELECT.
    const end = `set ${endsScope ? 'last_insert_id = 0' : 'sql_auto_is_null = @@session.sql_auto_is_null'}${this.#canTrace ? `, ${startTraces}` : ''}`
    const results = (await run([...reset, ...state, ...unlisted, ...created, end, ...then])).slice(reset.length)
    const hasCreated = created.length > 0 && stateTextOf([results[state.length + unlisted.length] as Result]) !== this.#createdTables
    const [traces, version] = unlisted.map((_, index) => rowsOf(results[state.length + index])[0])
    const listLength = programs.list === null ? 0 : rowsOf(results[1]).length
    const isOutdated =
      stateTextOf(results.slice(0, state.length)) !== this.#cleanState ||
      (this.#listLength ?? listLength) !== listLength ||
      String(version?.['version'] ?? '') !== (readOnly ? programs.readOnlyVersion : programs.version)
    this.#listLength = listLength
    if (isOutdated) programs.expiresAt = 0
    const hasRunHidden = this.#needsTraces && (Number(traces?.['is_marked']) === 1 || Number(traces?.['count']) >= tracesMax)
    this.#isSpoiled = isOutdated || hasRunHidden || hasCreated || [...changedSettings].some((name) => !settings.includes(name))
    this.assigner = this.#unconfirmed = null
    if (endsScope) this.lastScope = null
    this.#needsTraces = false
    this.needsCheck = this.#isSpoiled
    return !this.#isSpoiled
  }

  /** Like `check`, before the statements that commit or prepare a transaction. */
  checkAndEnd(connection: Connection, options: RunOptions, statements: readonly string[]): Promise<unknown> {
    return this.#confirmSequences(connection, options, (guards) => this.check(connection, options, [...guards, ...statements]))
  }

  /** Call this after each call of the app. A query has no commit, but in the user's pool its session may have run a command. */
  confirmRead(connection: Connection, options: RunOptions): Promise<unknown> | null {
    if (!this.#state.readOnly || !this.needsCheck || this.#sequences?.mayHaveNumbers !== true) return null
    const own = { ...options, shape: 'the check of the session' }
    return this.#confirmSequences(connection, own, async ([guard]) => guard !== undefined && connection.run(guard, own))
  }

  async #confirmSequences(connection: Connection, options: RunOptions, send: (guards: string[]) => Promise<unknown>): Promise<unknown> {
    const programs = this.#programs
    if (this.#sequences === null || programs.readsLastNumber) return send([])
    try {
      return await this.#sequences.confirm(async (text) => rowsOf((await connection.run(text, options))[0]), send)
    } catch (error) {
      programs.expiresAt = 0
      throw error
    }
  }

  get #canTrace(): boolean {
    return this.#programs.list === null && !this.#programs.isMariadb
  }

  get #stateQueries(): string[] {
    const { list } = this.#programs
    const values = [...settingExpressions, '@@session.session_track_system_variables']
    return [`select concat_ws(' ', ${values.join()}) as settings`, ...(list === null ? [] : [variableValuesQuery(list)])]
  }
}

const sessions = new WeakMap<ConnectionState, SessionVariables>()

/** The connection must come from `VariableGuard.acquire`. */
export const variablesOf = ({ state }: Connection): SessionVariables => sessions.get(state) as SessionVariables

/** Returns true if the session needs a check before another caller gets it. */
export const needsCheck = ({ state }: Connection): boolean => sessions.get(state)?.needsCheck === true

/** Hands out the connections that run an app's calls. They must have passed their check when they were released. */
export class VariableGuard {
  readonly #multiStatements: boolean
  readonly #isMariadb: () => boolean
  readonly #savedAtStart = new Set<string>()
  readonly #readers = new SequenceReaders()
  #programs: Programs | null = null

  constructor(multiStatements: boolean, isMariadb: () => boolean) {
    this.#multiStatements = multiStatements
    this.#isMariadb = isMariadb
  }

  async acquire(open: () => Promise<Connection>, options: RunOptions): Promise<Connection> {
    for (;;) {
      const connection = await open()
      let isUsable = false
      try {
        isUsable = await this.#prepare(connection, { ...options, isTraced: false, shape: 'the stored programs and their variables' })
        if (isUsable) return connection
      } finally {
        if (!isUsable) connection.destroy()
      }
    }
  }

  /** Returns false if the session must be replaced. */
  async #prepare(connection: Connection, options: RunOptions): Promise<boolean> {
    if (this.#programs === null || performance.now() > this.#programs.expiresAt) {
      // Unless a check has found the description outdated, the other sessions keep using it during the read.
      if (this.#programs !== null) this.#programs.expiresAt &&= performance.now() + options.timeoutMs
      this.#programs = await readPrograms(
        async (text) => rowsOf((await connection.run(text, options))[0]),
        this.#isMariadb(),
        this.#readers,
      )
    }
    const known = sessions.get(connection.state)
    if (known !== undefined) return known.adopt(this.#programs)
    const session = new SessionVariables(connection.state, this.#programs, this.#multiStatements, this.#savedAtStart, this.#readers)
    await session.start(connection, options)
    sessions.set(connection.state, session)
    return true
  }
}
