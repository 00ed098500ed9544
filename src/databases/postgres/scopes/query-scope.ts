/**
 * Gives the reads of one query its own settings, without holding a connection between them. The statements that can
 * change a setting are recorded, and run again ahead of each later read, in a transaction that is then rolled back.
 *
 * A read waits only for the earlier statements that can change a setting. All other reads run in parallel.
 */
import type { PipelineStatement } from '../../../connections/postgres/pipeline.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row } from '../../contract.ts'
import type { MethodCall } from '../../sql/method-call.ts'
import type { NameResolution } from './name-resolution.ts'
import type { SettingFunctions } from './setting-functions.ts'
import { calledFunctions, isSettingStatement, mayChangeSettings } from './setting-statements.ts'

export interface QuerySettings {
  /** The statements that make the settings, in order. */
  readonly statements: readonly PipelineStatement[]
  /** The role and the search path after these statements. Null if there are no statements. */
  readonly resolution: NameResolution | null
}

export interface ScopedResult {
  readonly result: Row[] | number
  /** The settings that apply to later reads if this read has changed a setting. */
  readonly settings: QuerySettings
  /** True if the probe (`setting-functions.ts`) has found a migration. */
  readonly isOutdated: boolean
}

export interface QueryScopeContext {
  readonly functions: SettingFunctions
  readonly read: (call: MethodCall) => Promise<Row[] | number>
  /** Runs a read under the given settings, and undoes all settings afterwards. */
  readonly readWith: (settings: QuerySettings, call: MethodCall, probe?: PipelineStatement | null) => Promise<ScopedResult>
}

const noSettings: QuerySettings = { statements: [], resolution: null }

export class QueryScope {
  readonly #context: QueryScopeContext
  /** Resolves with the settings after all calls so far. Null until a call may have changed a setting. */
  #settings: Promise<QuerySettings> | null = null

  constructor(context: QueryScopeContext) {
    this.#context = context
  }

  async read(call: MethodCall): Promise<Row[] | number> {
    if (call.method === 'sql' && mayChangeSettings(call.parts)) return this.#readAndRecord(call, call.parts)
    const { read, readWith } = this.#context
    const settings = this.#settings === null ? noSettings : await this.#settings
    return settings === noSettings ? read(call) : (await readWith(settings, call)).result
  }

  async #readAndRecord(call: MethodCall, parts: readonly string[]): Promise<Row[] | number> {
    const { functions, readWith } = this.#context
    const before = this.#settings ?? Promise.resolve(noSettings)
    const names = calledFunctions(parts)
    const verdict = isSettingStatement(parts) ? Promise.resolve({ changesSettings: true, probe: null }) : functions.verdictOn(names)
    // Even a read that is not recorded is rolled back, so an outdated lookup cannot leave a setting in the session.
    const running = Promise.all([before, verdict]).then(([settings, { probe }]) => readWith(settings, call, probe))
    this.#settings = verdict.then(async ({ changesSettings }) => (changesSettings ? (await running).settings : before)).catch(() => before)
    try {
      const { result, isOutdated } = await running
      if (!isOutdated) return result
      functions.invalidate(names)
      if (!(await functions.verdictOn(names)).changesSettings) return result
      // The query's later reads may have started already, without the setting.
      throw new HeadraceError('sql-conflict', `A migration has just made ${names.join(' or ')} change a setting. Try again.`)
    } catch (error) {
      functions.invalidate(names)
      throw error
    }
  }
}
