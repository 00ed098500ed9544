/** Calls `run` for one command at a time, each inside a savepoint, so that a command that rejects or throws is undone alone. */
import type { Decision, Handles, RunHandler, Submitted } from '../../app/command.ts'
import { withinTime } from '../../app/user-code-timeout.ts'
import { violationOf } from '../../databases/failure-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { checkedDecision } from './decision.ts'
import { type ClosableHandles, closable } from './closable-handles.ts'
import { isOfStorage, isRowLocked, judge, postponed } from '../failures/retry-policy.ts'
import { readsSnapshot } from '../failures/constraint-violations.ts'
import {
  type Calls,
  Culprits,
  note,
  noteFailed,
  type Segment,
  segmentOf,
  settleRefused,
  standsBehind,
  standstill,
} from './attempt-state.ts'

export async function runSegment(calls: Calls, segment: Segment, { run }: RunHandler<unknown, Handles, Decision>): Promise<void> {
  const { commands, submitted, timeoutMs } = segment
  const { batch, work, limits, neighbours } = calls
  const start = performance.now()
  const { saveMs } = work.times
  let handles: ClosableHandles | null = null
  const closeHandles = (): void => {
    handles?.close()
    handles = null
  }
  for (const [index, command] of commands.entries()) {
    if (standsBehind(calls, command)) continue
    calls.signs.alive(timeoutMs)
    if (neighbours.watchesHandlers) await neighbours.before(batch, [command])
    await batch.savepoint()
    handles ??= closable(segment.databases)
    const { databases } = handles
    try {
      const given = submitted[index] as Submitted<unknown>
      const answer = await withinTime(`run of command '${command.entry.command}'`, timeoutMs, ({ signal }) =>
        run({ databases, signal, ...given }),
      )
      const decision = checkedDecision(command.entry.command, answer)
      note(calls, command, given, decision)
      if (!decision.accepted) closeHandles()
      await (decision.accepted ? batch.releaseSavepoint() : batch.rollbackToSavepoint())
    } catch (error) {
      closeHandles()
      const gaveWay = neighbours.met(batch.failure, [command])
      // Nothing is lost by beginning again, with a turn: else each command would miss the same row.
      if (gaveWay && index === 0 && work.outcomes.size === 0 && neighbours.mayTakeTurn) throw error
      // The storage itself failed, or the handler may still use the batch: it cannot go on.
      if (isOfStorage(batch.failure)) throw error
      if (HeadraceError.is(error) && error.code === 'handler-timeout')
        throw (await standstill(calls, error, timeoutMs)) ?? new Culprits([{ command, error }])
      const violation = violationOf(batch.failure)
      if (violation !== null && readsSnapshot(command)) throw error
      const isLocked = isRowLocked(batch.failure)
      await batch.rollbackToSavepoint()
      work.outcomes.delete(command)
      work.events.delete(command)
      if (violation === null) noteFailed(calls, isLocked ? postponed(command, limits) : judge(command, error, limits))
      else if (!settleRefused(calls, command, violation)) await runSegment(calls, segmentOf(calls, [command]), { run })
    }
    calls.costs.charge([command])
  }
  work.times.saveMs = saveMs + performance.now() - start
}
