/**
 * Keeps apart the commands that share a transaction. A *scope* holds the statements of one command, or of commands
 * that are applied together. When a scope ends, its deferred constraints are checked under its own settings, and then
 * its cursors are closed and its settings are undone.
 *
 * This class only decides which statements that takes. The branch adds them to messages that it sends anyway.
 */
import { versionCheck } from '../../../connections/postgres/errors.ts'
import type { PipelineStatement, Result } from '../../../connections/postgres/pipeline.ts'
import { isCatalogQuery, mentionedIn } from '../../sql/table-schema.ts'
import { isRead, type MethodCall, type TableCall } from '../../sql/method-call.ts'
import { isDescribeQuery, withoutNameChecks } from '../catalog/declared-tables.ts'
import { hiddenTableCheckSql } from '../catalog/time-defaults.ts'
import { isVersionCheck } from '../methods/raw-sql.ts'
import { cachedPart } from '../system-tables/statements.ts'
import { deferredCheck, restoreImmediate } from './deferred-check.ts'
import { callsLastId, discardLastIds } from './last-ids.ts'
import { type NameResolution, nameResolutionOf, nameResolutionQuery } from './name-resolution.ts'
import { restoreParts, type Setting } from './restore-settings.ts'
import { isLockStatement, isSettingStatement, mayChangeSettings } from './setting-statements.ts'
import { checkedWritesSql, guardSql, type TriggerFacts, type TriggerSummary } from './trigger-summary.ts'

/** A statement whose result the sender must pass to `onResult`. */
export interface ObservedStatement extends PipelineStatement {
  readonly onResult?: (result: Result) => void
}

/** The statements to send directly before and after a statement of the app. */
export interface Surrounding {
  readonly before: readonly ObservedStatement[]
  readonly after: readonly ObservedStatement[]
}

export interface ScopeContext {
  readonly triggers: TriggerSummary
  /** Returns the settings of the session. It is called only when all settings are about to be reset. */
  readonly sessionSettings: () => readonly Setting[]
  /** Returns the settings that Headrace has made for the transaction. */
  readonly localSettings: () => Iterable<Setting>
}

export const closeCursors = cachedPart('close all')
const deferAll = cachedPart('set constraints all deferred')

const checkPart = (text: string): PipelineStatement => ({ text, values: [], cacheable: true, rows: true, phase: 'statement' })

/** Returns true if the schema of a declared table shows that the call changes no setting. An upsert may cascade. */
const keepsSettings = (call: MethodCall): boolean =>
  (call.method === 'insertMany' || (call.method === 'upsertMany' && call.options.schema?.cascades === null)) &&
  call.options.schema?.changesSettings === false

const isFromTables = (call: MethodCall): boolean =>
  isRead(call) ? call.method === 'selectEach' || call.options.rowKey !== undefined : call.method !== 'sql' && call.isBuffered === true

const none: readonly PipelineStatement[] = []
const failingGuard = checkPart(
  `${versionCheck} false then '1' else 'a command may have read the last id of another' || current_user end)::int`,
)
const usualPath = { schemas: '' }

export class CommandScope {
  /** The role and the search path after the scope's last statement that may have changed them. Otherwise null. */
  resolution: NameResolution | null = null
  readonly #context: ScopeContext
  #usual: NameResolution | null = null
  /** The search path of the next statement, which a result fills in. Null after a write whose trigger may have changed it. */
  #path: { schemas: string } | null = usualPath
  readonly #pathsByTable = new Map<string, Set<{ readonly schemas: string }>>()
  /** The number of the scope's setting statements whose effect the server has not reported yet. */
  #unreported = 0
  #hasAskedForTriggers = false
  #writes: MethodCall[] = []
  /** True if the scope has run a statement of the app. Even a plain read may change a setting, through a view or a policy. */
  #hasCalls = false
  #changesSettings = false
  /** True if a statement has changed a setting itself, and not only called a function that may. */
  #hasSetting = false
  #hasEnded = false
  #beganAtSavepoint = false
  #hadCallsAtSavepoint = false
  #hasScopes = false
  #hasBegun = false
  /** True if the current scope has begun without discarding the last ids (`last-ids.ts`). */
  #hasEarlierIds = false
  /** True if any scope of the transaction has made a call in that state. */
  #hadCallWithEarlierIds = false
  /** True if no check of the declared tables' versions has followed the last call. That check also covers the triggers. */
  #hasUnverifiedCall = false
  #hasUsedCheckedTables = false
  /**
   * The scope's results of `checkedWritesSql`, and the facts that decided whether to send it. Null before the first
   * such call.
   */
  #checkedWrites: { readonly facts: TriggerFacts; readonly results: Set<unknown> } | null = null
  readonly #usedFacts = new Set<TriggerFacts>()
  /** The checks of the declared tables' versions that the transaction has sent. */
  readonly #versionChecks = new Set<string>()

  constructor(context: ScopeContext) {
    this.#context = context
  }

  /** False if a table's name or a literal timestamp may mean something else than in the connection's prepared statements. */
  get allowsCaching(): boolean {
    return this.#unreported === 0 && (this.resolution === null || this.resolution.parserSettings === this.#usual?.parserSettings)
  }

  /** True if the app's SQL has changed the search path of the scope. */
  get hasOtherPath(): boolean {
    return this.resolution !== null && this.resolution.schemas !== this.#usual?.schemas
  }

  /** See `Batch.searchPathsOf`. */
  searchPathsOf(table: string): string[] {
    const paths = [...(this.#pathsByTable.get(table) ?? [])]
    return [...new Set(paths.map(({ schemas }) => (schemas === this.#usual?.schemas ? '' : schemas)))]
  }

  /** True if the scope wrote a table whose constraints may give another result for several commands than for each command. */
  get wroteCheckedTable(): boolean {
    this.#hasUsedCheckedTables = true
    const { checkedTables } = this.#useFacts()
    if (this.#checkedWrites !== null) this.#usedFacts.add(this.#checkedWrites.facts)
    if (checkedTables.length === 0) return false
    if ((this.#checkedWrites?.results.size ?? 0) > 1) return true
    // A call that was not awaited has no result yet.
    return checkedTables.some(mentionedIn(this.#writes.map((call) => (call.method === 'sql' ? call.parts.join(' ') : call.table))))
  }

  /** Records a call that is about to be sent. `writes` is false if the call is known to be a plain read. */
  record(call: MethodCall, writes: boolean): Surrounding {
    const { triggers } = this.#context
    const before: ObservedStatement[] = []
    this.#discardEarlierIds(call, before)
    // The summary must not be older than the schema of a declared table, and must be known before the table's first write.
    if (call.method === 'sql' && isDescribeQuery(call.parts[0] ?? '')) {
      triggers.invalidate()
      return { before, after: [triggers.query] }
    }
    if (call.method === 'sql' && isVersionCheck(call)) {
      this.#versionChecks.add(call.parts[0] as string)
      this.#hasUnverifiedCall = false
    }
    if (call.method === 'sql' && (isCatalogQuery(call.parts) || isLockStatement(call.parts))) return { before, after: none }
    const changesSettings =
      call.method === 'sql' && ((this.#changesSettings && call.orm?.savepoint === 'rollback') || mayChangeSettings(call.parts))
    const triggerMayChangePath = writes && triggers.facts.changesSettings && !keepsSettings(call)
    if (this.#usual === null && this.#path === usualPath && (changesSettings || triggerMayChangePath))
      before.push({ ...nameResolutionQuery, onResult: (result) => (this.#usual = nameResolutionOf(result)) })
    if (call.method !== 'sql') this.#recordPath(call, before)
    if (triggerMayChangePath) this.#path = null
    if (writes) this.#writes.push(call)
    this.#hasCalls = this.#hasUnverifiedCall = true
    this.#hadCallWithEarlierIds ||= this.#hasEarlierIds
    if (!this.#hasAskedForTriggers && triggers.isDue) before.push(triggers.query)
    this.#hasAskedForTriggers = true
    const after = isFromTables(call) ? none : this.#countCheckedWrites(before)
    if (!changesSettings) return { before, after }
    this.#changesSettings = true
    const unreported = isSettingStatement(call.parts) ? 1 : 0
    this.#unreported += unreported
    this.#hasSetting ||= unreported > 0
    const scopeWrites = this.#writes
    const path = { schemas: 'unknown' }
    this.#path = path
    const onResult = (result: Result): void => {
      // Ignore a result that arrives after the next scope has begun.
      if (this.#writes !== scopeWrites || this.#hasEnded) return
      this.resolution = nameResolutionOf(result)
      path.schemas = this.resolution.schemas
      this.#unreported -= unreported
    }
    return { before, after: [...after, { ...nameResolutionQuery, onResult }] }
  }

  #discardEarlierIds(call: MethodCall, before: ObservedStatement[]): void {
    const { triggers } = this.#context
    if (call.method === 'sql' && (isLockStatement(call.parts) || isDescribeQuery(call.parts[0] ?? ''))) return
    if (call.method === 'sql' && !isCatalogQuery(call.parts)) triggers.hasReadLastId ||= callsLastId(call.parts)
    if (this.#hasBegun) return
    this.#hasBegun = true
    this.#hasEarlierIds = !triggers.discardsLastIds
    if (triggers.discardsLastIds) before.push(discardLastIds)
  }

  /** Returns the statements to send after a call. The call's text does not show what a trigger, a function or a view writes. */
  #countCheckedWrites(before: ObservedStatement[]): readonly ObservedStatement[] {
    const isFirst = this.#checkedWrites === null
    this.#checkedWrites ??= { facts: this.#context.triggers.facts, results: new Set() }
    const { facts, results } = this.#checkedWrites
    if (facts.checkedTables.length === 0) return none
    const count: ObservedStatement = {
      ...checkPart(checkedWritesSql),
      isAuxiliary: true,
      onResult: ({ rows }) => results.add(rows[0]?.['written']),
    }
    if (isFirst) before.push(count)
    return [count]
  }

  #recordPath(call: TableCall, before: ObservedStatement[]): void {
    const check = this.#path === usualPath || this.hasOtherPath ? null : hiddenTableCheckSql(call)
    if (check !== null) before.push(checkPart(check))
    const path = this.#path ?? { schemas: 'unknown' }
    if (this.#path === null)
      before.push({ ...nameResolutionQuery, onResult: (result) => (path.schemas = nameResolutionOf(result).schemas) })
    this.#path = path
    this.#pathsByTable.getOrInsertComputed(call.table, () => new Set()).add(path)
  }

  end(): void {
    this.#hasScopes = true
    this.#hasEnded = true
    this.resolution = null
  }

  /** True if the scope has ended, and its settings are still in effect. */
  get needsReset(): boolean {
    return this.#hasEnded && this.#changesSettings
  }

  /**
   * Call this after a rollback to a savepoint. The scope of a command begins at its savepoint, so nothing is left of it.
   * A transaction without scopes may have changed settings before the savepoint.
   */
  rollBack(): void {
    if (!this.#beganAtSavepoint) return
    // The command may have rejected because of what it has read.
    this.#useFacts()
    this.#clear()
    this.#hasCalls = this.#hasUnverifiedCall = this.#hadCallsAtSavepoint
  }

  /** Call this when a savepoint is sent, after `takeEnding`. */
  savepoint(): void {
    this.#beganAtSavepoint = this.#writes.length === 0 && !this.#changesSettings
    this.#hadCallsAtSavepoint = this.#hasCalls
  }

  #clear(): void {
    this.#hasBegun = false
    this.#writes = []
    this.#checkedWrites = null
    this.#hasCalls = false
    this.#hasUnverifiedCall = false
    this.#path = usualPath
    this.#pathsByTable.clear()
    this.#unreported = 0
    this.#changesSettings = this.#hasSetting = false
    this.#hasEnded = false
    this.resolution = null
  }

  /** If the scope has ended, returns the statements that must precede any further statement, and starts a new scope. */
  takeEnding(): readonly PipelineStatement[] {
    if (!this.#hasEnded) return none
    const parts = this.#endingParts()
    this.#clear()
    return parts.map((part) => ({ ...part, phase: 'statement' }))
  }

  /** Returns the statements that end the transaction's last scope. The commit would check constraints only after the reset. */
  finalParts(prepares: boolean): readonly PipelineStatement[] {
    const restore = this.#restoreParts()
    const { facts } = this.#context.triggers
    const check = deferredCheck(facts, this.#hasSetting)
    // Inside PREPARE TRANSACTION, a command's triggers would escape the statement timeout, and their errors would look like the server's.
    if (prepares && this.#hasScopes && this.#hasCalls && facts.hasDeferred) return [{ ...check, phase: 'statement' }, ...restore]
    return restore.length === 0 ? none : [check, ...restore]
  }

  /** True if the check of a command's deferred triggers may have been postponed (`deferred-check.ts`). */
  get mayPostponeCheck(): boolean {
    return this.#hasScopes && this.#context.triggers.facts.hasOwnDeferrable
  }

  /** The guards for the commit (`trigger-summary.ts`). Call this after `finalParts`. A coordinator needs none. */
  guards(isHome: boolean): readonly PipelineStatement[] {
    if (!this.#hasScopes && !isHome) return none
    if (this.#hadCallWithEarlierIds && this.#context.triggers.discardsLastIds) return [failingGuard]
    const texts = new Set(Array.from(this.#usedFacts, (facts) => guardSql(facts, this.#hasUsedCheckedTables)))
    return Array.from(texts, checkPart)
  }

  /** The version checks, in a form that any session can run. */
  get versionChecks(): readonly PipelineStatement[] {
    return Array.from(this.#versionChecks, (text) => checkPart(withoutNameChecks(text)))
  }

  #useFacts(): TriggerFacts {
    const { facts } = this.#context.triggers
    if (this.#hasUnverifiedCall) this.#usedFacts.add(facts)
    return facts
  }

  #endingParts(): readonly PipelineStatement[] {
    const { hasDeferred, hasImmediate } = this.#useFacts()
    const restore = this.#restoreParts()
    // Even a plain read may write, through a view.
    if (this.#writes.length === 0 && !this.#hasCalls) return restore
    const checkAll = deferredCheck(this.#context.triggers.facts, this.#hasSetting)
    if (hasDeferred) return [checkAll, closeCursors, ...restore, deferAll, ...(hasImmediate ? [restoreImmediate] : [])]
    // Whatever may have changed a setting may also have run SET CONSTRAINTS.
    return [...(hasImmediate && restore.length > 0 ? [checkAll] : []), closeCursors, ...restore]
  }

  #restoreParts(): readonly PipelineStatement[] {
    const { sessionSettings, localSettings } = this.#context
    const isNeeded = (this.#useFacts().changesSettings && this.#hasCalls) || this.#changesSettings
    return isNeeded ? restoreParts(sessionSettings(), localSettings()) : none
  }
}
