/**
 * Applies a segment of commands that declare `tables`: together if possible (segment.ts), and otherwise alone under a
 * savepoint (direct-access.ts). Where a segment cannot be applied as a whole, its parts go back onto the batch's list of segments.
 */
import type { AnyCommand, Decision, Handles, RunHandler, Submitted } from '../../app/command.ts'
import { violationOf } from '../../databases/failure-contract.ts'
import type { Command } from '../command.ts'
import { checkedDecision } from '../batch/decision.ts'
import { judge } from '../failures/retry-policy.ts'
import { runSegment } from '../batch/run-in-savepoints.ts'
import { isBatchedWithTables, segmentsBy } from '../batch/segments.ts'
import { partsOf } from '../failures/constraint-violations.ts'
import { type Calls, call, handOut, note, noteFailed, segmentOf, settleRefused, standsBehind, submittedOf } from '../batch/attempt-state.ts'
import { runDirectly } from './direct-access.ts'
import { tablesOf } from './table-handle.ts'
import { Layout } from './bound-tables.ts'
import type { Run } from './speculative-run.ts'
import { TableSegment } from './segment.ts'

export async function applyTables(calls: Calls, given: readonly Command[]): Promise<void> {
  const { batch, violations, neighbours, schemas } = calls
  const commands = given.filter((command) => !standsBehind(calls, command))
  const [first] = commands
  if (first === undefined) return
  const isAlone = (command: Command): boolean => !isBatchedWithTables(command) || calls.runsAlone.has(command.entry.command)
  const parts = segmentsBy(commands, (command) => (isAlone(command) ? command.entry.command : ''))
  if (parts.length > 1) return requeue(calls, parts)
  try {
    const layout = await Layout.of(schemas, batch, new Set(commands.map(definitionOf)))
    if (isAlone(first)) return await applyAlone(calls, commands, layout)
    if (neighbours.watchesHandlers) await neighbours.before(batch, commands)
    if (commands.some((command) => violations.isGuarded(command))) await applyOrUndo(calls, commands, layout)
    else await applyTogether(calls, commands, layout, calls.mayDefer && !neighbours.areAbout)
  } catch (error) {
    schemas.forget()
    throw error
  }
}

const definitionOf = ({ definition }: Command): AnyCommand => definition as AnyCommand
const handlerOf = (command: Command): ((context: object) => Promise<Decision> | Decision) =>
  (definitionOf(command).handlers as RunHandler<unknown, Handles, Decision>).run as never

/** These segments run next, in this order. */
function requeue({ left }: Calls, segments: readonly (readonly Command[])[]): void {
  for (const segment of segments.toReversed()) left.push(segment)
}

/** The commands all have the same name. */
async function applyAlone(calls: Calls, commands: readonly Command[], layout: Layout): Promise<void> {
  const [first] = commands as [Command]
  const handler = handlerOf(first)
  const fallback = calls.runsAlone.get(first.entry.command) ?? { reason: 'databases', table: null, detail: null }
  for (const command of commands) calls.costs.fellBack(command, fallback)
  await runSegment(calls, segmentOf(calls, commands), {
    run: (context) => runDirectly(layout.bindingsOf(definitionOf(first)), (tables) => handler({ ...context, tables })),
  })
  // A command that failed on an outdated description must not be blamed for it.
  if (calls.batch.failure === null) await layout.verify()
}

/** Like `applyTogether`, under a savepoint. If the database refuses a write, the commands run again in parts, until the culprit is alone. */
async function applyOrUndo(calls: Calls, commands: readonly Command[], layout: Layout): Promise<void> {
  const { batch, work, waitingKeys, violations } = calls
  const [failed, behind, left, keys] = [work.failed.length, work.behind.length, calls.left.length, [...waitingKeys]]
  await batch.savepoint()
  try {
    await applyTogether(calls, commands, layout, false)
    await batch.releaseSavepoint()
  } catch (error) {
    const violation = violationOf(batch.failure)
    if (violation === null) throw error
    await batch.rollbackToSavepoint()
    for (const command of commands) forget(calls, command)
    ;[work.failed.length, work.behind.length, calls.left.length] = [failed, behind, left]
    waitingKeys.clear()
    for (const key of keys) waitingKeys.add(key)
    const [first] = commands as [Command]
    if (commands.length > 1) {
      violations.guard(commands, violation)
      requeue(calls, partsOf(commands, violation))
    } else if (settleRefused(calls, first, violation)) calls.costs.fellBack(first, { reason: 'violation', table: null, detail: null })
    else requeue(calls, [commands])
  }
}

function forget({ work }: Calls, command: Command): void {
  work.outcomes.delete(command)
  work.events.delete(command)
}

/** `mayDefer`: if no segment follows, the last writes go with the commit. */
async function applyTogether(calls: Calls, commands: readonly Command[], layout: Layout, mayDefer: boolean): Promise<void> {
  const { batch, work, limits, signs, schemas } = calls
  const startedAt = performance.now()
  const timeoutMsOf = (command: Command): number => definitionOf(command).options.timeoutMs ?? limits.handlerTimeoutMs
  const timeoutMs = commands.reduce((longest, command) => Math.max(longest, timeoutMsOf(command)), 0)
  const roundTrip = <T>(start: () => Promise<T>, ms = timeoutMs): Promise<T> =>
    call(calls, { commands, timeoutMs: ms }, 'statements', () => batch.together?.(start, false) ?? start())
  const segment = new TableSegment({
    costs: calls.costs,
    timeoutMsOf,
    roundTrip,
    skips: (command) => standsBehind(calls, command),
    mustRunAlone: ({ entry }, fallback) => calls.runsAlone.set(entry.command, fallback),
    settle: (command, run) => settle(calls, command, run),
    heartbeat: () => signs.alive(timeoutMs),
    call(run, signal) {
      const { command } = run
      const tables = tablesOf(layout.bindingsOf(definitionOf(command)), run)
      run.submitted = submittedOf(command, handOut(calls.inputs, command))
      // On Node 20, a spread with further fields is slow.
      const { input, id, key, tenant, caller, position, acceptedAt } = run.submitted
      return handlerOf(command)({ input, id, key, tenant, caller, position, acceptedAt, tables, databases: noDatabases, signal })
    },
  })
  const count = await segment.apply(commands)
  if (count < commands.length) requeue(calls, [commands.slice(count)])
  const decidedAt = performance.now()
  work.times.decideMs += decidedAt - startedAt
  if (mayDefer && batch.together !== undefined && calls.left.length === 0 && calls.putOff === null) {
    batch.together(() => Promise.all([segment.cache.flush(), layout.verify()]), true).catch(() => schemas.forget())
    return
  }
  // A table that has changed is no failure of a handler, so the error of `verify` is thrown as it is.
  const finish = () => Promise.all([segment.cache.flush(), Promise.allSettled([layout.verify()])])
  // The writes get as much time as they would with the commit.
  const [, [verified]] = await roundTrip(finish, Math.max(timeoutMs, limits.statementTimeoutMs))
  if (verified.status === 'rejected') throw verified.reason
  work.times.saveMs += performance.now() - decidedAt
}

function settle(calls: Calls, command: Command, run: Run): boolean {
  try {
    const decision = checkedDecision(command.entry.command, run.result() as Decision)
    note(calls, command, run.submitted as Submitted<unknown>, decision)
    // The result may hold a row with an unknown column, which shows only when the result is serialized.
    if (run.fallback === null) return decision.accepted
  } catch (error) {
    if (run.fallback === null) noteFailed(calls, judge(command, error, calls.limits))
  }
  forget(calls, command)
  return false
}

const noDatabases = Object.freeze({})
