/**
 * A *head start* is the first attempt of a batch that begins while its predecessor's COMMIT is on its way. The handlers run
 * speculatively, and their reads follow that COMMIT on the same connection. So the server still runs one transaction after the
 * other, but waits neither for the owner nor for a round trip in between.
 *
 * The commands stay in the backlog, and the attempt validates, writes and reports nothing before its *turn*, which comes when the
 * predecessor has been recorded as committed. The attempt is next in line for home. So whoever holds the batch lock next must
 * finish or discard it first. After a failure before the turn, the commands are applied as if the attempt had never begun.
 */
import type { Backlog } from '../backlog/backlog.ts'
import type { Command } from '../command-state.ts'
import { discarded } from './attempt-state.ts'
import { applyBatch, type BatchContext, type BatchResult } from './batch.ts'
import type { BatchHeartbeat } from './heartbeat.ts'
import { isBatchedWithTables } from './split-into-segments.ts'

export class HeadStart {
  #attempt: { commands: readonly Command[]; turn: PromiseWithResolvers<boolean>; result: Promise<BatchResult | null> } | null = null

  /** The number of commands that have a head start, if any have. */
  get size(): number | undefined {
    return this.#attempt?.commands.length
  }

  /** Begins the next batch behind the commit of `committing`, unless that batch needs more than the usual first attempt. */
  begin(context: BatchContext, backlog: Backlog, heartbeats: BatchHeartbeat, committing: readonly Command[]): void {
    if (this.#attempt !== null || !backlog.hasOnlyReady || context.contention.isActive) return
    const commands = backlog.nextBatch()
    const isPlain = (command: Command): boolean =>
      isBatchedWithTables(command) && !command.inHome && command.entry.followUp === undefined && !backlog.isBlocked(command.entry.key)
    const begun = commands.length > 0 && commands.every(isPlain) && context.home.beginBehindCommit?.(commands.map(({ entry }) => entry.id))
    if (!begun) return
    // Code that the committing batch has left running may also crash the process.
    heartbeats.begins([...committing, ...commands], context.limits.handlerTimeoutMs)
    const turn = Promise.withResolvers<boolean>()
    let hasTurn = false
    const awaitTurn = async (): Promise<void> => {
      if (hasTurn) return
      if (!(await turn.promise) || (await begun).isAbandoned === true) throw discarded
      hasTurn = true
      context.stalls.enterPhase('handlers')
      context.costs.skipTime()
    }
    const plan = { ready: commands, keyBlocked: [], toPostpone: [], failed: [], mayDefer: true, beforeHandlers: () => undefined }
    const result = applyBatch(context, { ...plan, headStart: { begun, awaitTurn } })
    this.#attempt = { commands, turn, result: result.catch((error: unknown) => (hasTurn ? Promise.reject(error) : null)) }
  }

  /** Gives the attempt its turn if `ready` has exactly its commands, and discards it otherwise. Returns null unless it got its turn. */
  finish(ready: readonly Command[] = []): Promise<BatchResult | null> | null {
    if (this.#attempt === null) return null
    const { commands, turn, result } = this.#attempt
    this.#attempt = null
    turn.resolve(ready.length === commands.length && ready.every((command, index) => command === commands[index]))
    return result
  }
}
