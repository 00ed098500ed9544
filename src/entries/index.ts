/** `headrace`: the main entry point. It exports the API for defining an app with its commands, queries and tables. */
import type { AnyCommand } from '../app/command.ts'
import type { App } from '../process/app-contract.ts'
import { type AppDefinition, checkedDefinition } from '../app/definition.ts'
import type { AnyQuery } from '../app/query.ts'
import { HeadraceApp } from '../process/headrace-app.ts'

export type { App, DeadLetterBox, Enqueued, FollowUpBox, Outcome, StartOptions, SubmitOptions } from '../process/app-contract.ts'
export type {
  Accepted,
  AcceptOptions,
  AnyCommand,
  Applied,
  BatchHandlers,
  CodeOf,
  Command,
  CommandOptions,
  Databases,
  Decision,
  EmittedEvent,
  Handles,
  Identity,
  InternalCommand,
  NotPerformed,
  OnDeadLetter,
  Rejected,
  ResultOf,
  RunContext,
  RunHandler,
  Submitted,
  TableContext,
} from '../app/command.ts'
export { accept, command, reject } from '../app/command.ts'
export type { AppDefinition, EventOptions, EventTopic, LogEventOptions } from '../app/definition.ts'
export type { FollowUp, FollowUpOptions, FollowUps, RoutedCancel, SentCommand } from '../app/follow-up.ts'
export { followUp } from '../app/follow-up.ts'
export type { CallerRequest, IdentifyOptions } from '../app/identify-caller.ts'
export type { NextCronTimeOptions } from '../app/next-cron-time.ts'
export { nextCronTime } from '../app/next-cron-time.ts'
export type { AppOptions, LimitName, Limits, ResolvedOptions } from '../app/options.ts'
export type { CallRate, Perform, PerformContext, PerformError, PerformOptions } from '../app/perform.ts'
export type { RetryLaterOptions } from '../app/perform-retry.ts'
export { giveUp, retryLater } from '../app/perform-retry.ts'
export type { AnyQuery, InternalQuery, Query, QueryDefinition, TableQueryDefinition } from '../app/query.ts'
export type { QueryResult } from '../app/query-result.ts'
export { query } from '../app/query.ts'
export type { Rate, Rates } from '../app/rate-limits.ts'
export type { Schedule } from '../app/schedule.ts'
export type { ColumnOptions } from '../app/column-mapping.ts'
export type {
  Comparison,
  FindOptions,
  KeylessTable,
  OrderBy,
  Table,
  TableAppender,
  TableId,
  TableKey,
  TableOptions,
  TableReader,
  TableReaders,
  Tables,
  TableWriter,
  TableWriters,
  UntypedKey,
  Where,
} from '../app/table.ts'
export { table } from '../app/table.ts'
export type {
  CompiledQuery,
  Database,
  DatabaseHandle,
  InsertOptions,
  ReadDatabase,
  ReturningOptions,
  Row,
  RowOf,
  SelectOptions,
  SqlParameter,
  SqlValue,
  UpsertOptions,
} from '../databases/contract.ts'
export type { BlockedKey, DeadLetter, HomeCounts, OutcomeStatus } from '../home/contract.ts'
export type { FollowUpCause, FollowUpFailure, FollowUpOrigin } from '../home/follow-up-contract.ts'
export type { FollowUpList, FollowUpRef, FollowUpView, ScheduleView } from '../link/follow-up-contract.ts'
export type { OwnerStatus, Settled } from '../link/contract.ts'
export type { ErrorCode, ErrorEntry } from '../std/errors/error-table.ts'
export { errorTable } from '../std/errors/error-table.ts'
export { HeadraceError } from '../std/errors/errors.ts'

/**
 * Defines an app, which is a set of commands and queries over databases.
 *
 * ```ts
 * const app = defineApp({ name: 'shop', commands: [buy, charge, expire], queries: [left] })
 *
 * // Export the app as the default for `headrace start app.ts`, or start it in your own program:
 * await app.start()
 * await app.submit(buy, { sku: 'tea', buyer: 'ann', units: 2 })
 * ```
 *
 * No database is opened until `app.start()` is called.
 *
 * Validates the definition and its options, and throws 'option-unknown', 'option-invalid' or 'app-invalid'.
 */
export function defineApp<const Commands extends readonly AnyCommand[], const Queries extends readonly AnyQuery[] = readonly []>(
  definition: AppDefinition<Commands, Queries>,
): App<Commands, Queries> {
  return new HeadraceApp(checkedDefinition(definition, process.env))
}
