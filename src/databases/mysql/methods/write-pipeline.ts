/**
 * Sends consecutive buffered writes of table commands in one round trip. The server does not report which statement of
 * a round trip has failed. So after a failure, the writes are rolled back and repeated one by one.
 */
import type { Connection, RunOptions } from '../../../connections/mysql/connection.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row } from '../../contract.ts'
import type { TableCall } from '../../sql/method-call.ts'
import type { TrailingQuery } from '../catalog/metadata-check.ts'
import type { DatabaseMethods } from './database-methods.ts'
import { clearLastResultsSql } from './last-results.ts'
import { type Effects, variablesOf } from './session-variables.ts'

/** Fewer calls are sent one by one, so that a lock timeout shows which rows were locked. */
const callsMin = 4
/** All statements of a round trip share one timeout. */
const callsMax = 100
const charactersMax = 256 * 1024

/** A rollback does not restore the last id, which a trigger of the repeated writes may read. */
const savepoint = 'savepoint headrace_writes; set @headrace_last_id = last_insert_id()'
const rollback = 'rollback to savepoint headrace_writes; do last_insert_id(@headrace_last_id)'

interface ScopedCall {
  readonly call: TableCall
  readonly scope: object
}

export class WritePipeline {
  readonly calls: ScopedCall[] = []
  /** The query that follows the calls. It shares the round trip of the last call, if that call is sent alone. */
  trailing: TrailingQuery | undefined
  readonly #methods: DatabaseMethods
  readonly #connection: Connection
  #next = 0
  /** The calls before `end` were sent together. */
  #sent = { end: 0, isApplied: false }
  #failure: unknown = null

  constructor(methods: DatabaseMethods, connection: Connection) {
    this.#methods = methods
    this.#connection = connection
  }

  /** Runs the next of `calls`, unless it was sent with an earlier call. */
  async runNext(options: RunOptions): Promise<Row[] | number> {
    const at = this.#next++
    if (this.#failure !== null) throw this.#failure
    const { call, scope } = this.calls[at] as ScopedCall
    try {
      // After a failure the user variables are reset, which would lose those that this scope has assigned before.
      const mayPipeline = variablesOf(this.#connection).assigner !== scope
      if (mayPipeline && at >= this.#sent.end && this.calls.length - at >= callsMin) await this.#sendFrom(at, options)
      if (at < this.#sent.end && this.#sent.isApplied) return 0
      const trailing = this.#next === this.calls.length ? this.trailing : undefined
      return await this.#methods.run(call, this.#connection, { ...options, trailing }, scope)
    } catch (error) {
      this.#failure = error
      throw error
    }
  }

  async #sendFrom(at: number, options: RunOptions): Promise<void> {
    const connection = this.#connection
    const variables = variablesOf(connection)
    let [text, end, { assigner, lastScope }] = [savepoint, at, variables]
    const entered: [Effects, object][] = []
    for (const { call, scope } of this.calls.slice(at, at + callsMax)) {
      const statements = await this.#methods.statementsOf(call, connection, options)
      const effects = variables.effectsOf(call)
      const needsReset = assigner !== null && assigner !== scope
      const clearing = (lastScope ?? scope) === scope ? [] : [clearLastResultsSql]
      const longer = [text, ...(needsReset ? variables.resetStatements() : []), ...clearing, ...(statements ?? [])].join('; ')
      if (statements === null || longer.length > charactersMax || !connection.fits(longer)) break
      // A check needs a round trip of its own.
      const followsOtherScope = assigner === null && entered.some(([, earlier]) => earlier !== scope)
      if (variables.mustCheckBefore(effects, scope) || (effects.mayAssign && followsOtherScope)) break
      ;[text, end, lastScope] = [longer, end + 1, scope]
      entered.push([effects, scope])
      assigner = effects.mayAssign ? scope : needsReset ? null : assigner
    }
    if (end - at < 2) return
    this.#sent = { end, isApplied: false }
    const usesVariables = variables.assigner !== null || entered.some(([{ mayAssign }]) => mayAssign)
    let isTraced = false
    for (const [effects, scope] of entered) {
      if (variables.needsReset(scope)) variables.assigner = null
      isTraced = variables.record(effects, scope) || isTraced
    }
    if (usesVariables) variables.assigner = this
    const scopeBefore = variables.lastScope
    variables.lastScope = this
    try {
      await connection.run(text, { ...options, ...(isTraced && { isTraced }), shape: 'the writes of several commands' })
      variables.assigner = assigner
      variables.lastScope = lastScope
      this.#sent.isApplied = true
    } catch (error) {
      const code = HeadraceError.is(error) ? error.code : null
      // A lock timeout is repeated only if that takes no time.
      if (code !== 'sql-failed' && !(code === 'row-locked' && connection.state.lockWaitS === 0)) throw error
      await connection.run(rollback, options)
      variables.lastScope = scopeBefore
    }
  }
}
