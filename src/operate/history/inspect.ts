/** What an operator may see of the latest commands, and of the owner's recent activity. */
import type { FoundSteps, StepSearch } from '../../link/flow-contract.ts'
import type { Activity, CommandFilter, CommandPage, CommandStory, RejectionFilter, RejectionList } from '../../link/history-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CostHistory } from '../costs/cost-history.ts'
import type { RecentQueries } from '../../owner/queries/recent-queries.ts'
import { activityOf } from './activity.ts'
import { withFlow } from './flow.ts'
import { searchCommands } from './search.ts'
import { findSteps } from './step-search.ts'
import type { StepDependencies } from './stored-steps.ts'
import { missingCommandError, type StoryDependencies, storyOf } from './story.ts'

const listLimitMax = 1_000
const statuses: readonly string[] = ['committed', 'rejected', 'failed', 'waiting']
/** Every scoped id, and each of its parts, consists of these characters. A database server may refuse others. */
const idPattern = /^[\x20-\x7e]{1,400}$/

export interface HistoryDependencies extends StoryDependencies, StepDependencies {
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
    const { home, backlog, recorder, definition } = this.#dependencies
    const { command, tenant, id, status, limit } = filter
    checkLimit(limit)
    if (status !== undefined && !statuses.includes(status))
      throw new HeadraceError('parameter-invalid', `status must be one of ${statuses.join(', ')}.`)
    if ([command, tenant, id].some((text) => text !== undefined && !idPattern.test(text))) return { commands: [], scanned: 0, older: null }
    return searchCommands({ home, backlog, recent: recorder.recent, commandNames: [...definition.commands.keys()] }, filter)
  }

  /** Throws 'outcome-missing'. */
  async story(ref: string): Promise<CommandStory> {
    if (!idPattern.test(ref)) throw missingCommandError(ref)
    const story = await storyOf(this.#dependencies, ref)
    // The flow of a partition's command is added by the agent, which can ask all partitions.
    return this.#dependencies.definition.partition === undefined ? withFlow(story, (search) => this.flowSteps(search)) : story
  }

  flowSteps(search: StepSearch): Promise<FoundSteps> {
    return findSteps(this.#dependencies, search)
  }

  /** Throws 'parameter-invalid'. */
  rejectedFollowUps(filter: RejectionFilter): RejectionList {
    const { startedAt, rejections } = this.#dependencies.recorder
    checkLimit(filter.limit)
    return { since: startedAt, ...rejections.list(filter) }
  }

  activity(after: number): Activity {
    const { recorder, costHistory, queries } = this.#dependencies
    return { ...activityOf(recorder, costHistory.read(), after), queries: queries.list(performance.now()) }
  }
}

function checkLimit(limit: number): void {
  if (!Number.isInteger(limit) || limit < 1 || limit > listLimitMax)
    throw new HeadraceError('parameter-invalid', `limit must be a whole number from 1 to ${listLimitMax}.`)
}
