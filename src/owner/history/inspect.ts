/** What an operator may see of the latest commands, and of the owner's recent activity. */
import type { Activity, CommandFilter, CommandPage, CommandStory } from '../../link/history-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CostHistory } from '../costs/recent-command-costs.ts'
import type { RecentQueries } from '../queries/recent-queries.ts'
import { activityOf } from './activity.ts'
import { searchCommands } from './search.ts'
import { missingCommandError, type StoryDependencies, storyOf } from './story.ts'

const listLimitMax = 1_000
const statuses: readonly string[] = ['committed', 'rejected', 'failed', 'waiting']
/** Every scoped id, and each of its parts, consists of these characters. A database server may refuse others. */
const idPattern = /^[\x20-\x7e]{1,400}$/

export interface HistoryDependencies extends StoryDependencies {
  readonly commandNames: readonly string[]
  readonly costHistory: CostHistory
  readonly queries: RecentQueries
}

export class HistoryInspection {
  readonly #dependencies: HistoryDependencies

  constructor(dependencies: HistoryDependencies) {
    this.#dependencies = dependencies
  }

  /** Throws 'parameter-invalid'. */
  async latest(filter: CommandFilter): Promise<CommandPage> {
    const { home, backlog, recorder, commandNames } = this.#dependencies
    const { command, tenant, id, status, limit } = filter
    if (!Number.isInteger(limit) || limit < 1 || limit > listLimitMax)
      throw new HeadraceError('parameter-invalid', `limit must be a whole number from 1 to ${listLimitMax}.`)
    if (status !== undefined && !statuses.includes(status))
      throw new HeadraceError('parameter-invalid', `status must be one of ${statuses.join(', ')}.`)
    if ([command, tenant, id].some((text) => text !== undefined && !idPattern.test(text))) return { commands: [], scanned: 0, older: null }
    return searchCommands({ home, backlog, recent: recorder.recent, commandNames }, filter)
  }

  /** Throws 'outcome-missing'. */
  async story(ref: string): Promise<CommandStory> {
    if (!idPattern.test(ref)) throw missingCommandError(ref)
    return storyOf(this.#dependencies, ref)
  }

  activity(after: number): Activity {
    const { recorder, costHistory, queries } = this.#dependencies
    return { ...activityOf(recorder, costHistory.read(), after), queries: queries.list(performance.now()) }
  }
}
