/**
 * Transactions on one SQLite file that stay open across an `await` take turns in
 * this process, first come, first served. SQLite has one writer; without turns
 * they would poll against each other, and some would wait for ever.
 *
 * The turn belongs to the file, not to the handle: two handles of one file
 * share it. Other processes are waited for by polling, with the turn held.
 */
import { deferred } from '../../std/async/deferred.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'

/** Writers that wait for one file, at most. */
const waitersMax = 10_000

export interface TurnOptions {
  /** The global transaction that wants to write; null when none does. */
  readonly gid: string | null
  readonly waitMs: number
  readonly signal?: AbortSignal | undefined
}

interface Writer {
  /** The name of the database, for messages. */
  readonly name: string
  /** Its end ends the wait. */
  readonly lifetime: Lifetime
}

interface Waiter {
  readonly gid: string | null
  grant(): void
}

interface WriteQueue {
  /** The transaction whose turn it is. */
  holder: string | null
  readonly waiting: Set<Waiter>
}

/** By real path; a file that nobody writes to has none. */
const queues = new Map<unknown, WriteQueue>()

/**
 * Resolves when it is the caller's turn, with what ends it. `file` is the real
 * path, or anything else that stands for a database in memory. Throws 'sql-busy'
 * when it takes longer than `waitMs`, and 'wait-aborted'; 'protocol-unavailable'
 * when the same transaction holds the file under another name, since it would
 * wait for itself.
 */
export async function acquireTurn(file: unknown, writer: Writer, options: TurnOptions): Promise<() => void> {
  const { gid, signal } = options
  if (signal?.aborted === true) throw waitAbortedError(writer.name, signal)
  const queue = queues.get(file)
  if (queue === undefined) queues.set(file, { holder: gid, waiting: new Set() })
  else await waitInQueue(file, queue, writer, options)
  return once(() => grantNextTurn(file))
}

async function waitInQueue(
  file: unknown,
  queue: WriteQueue,
  { name, lifetime }: Writer,
  { gid, waitMs, signal }: TurnOptions,
): Promise<void> {
  if (gid !== null && queue.holder === gid)
    throw new HeadraceError(
      'protocol-unavailable',
      `SQLite '${name}' is the file ${String(file)}, which this transaction already uses under another name. Give each file only one name.`,
      { details: { database: name, gid } },
    )
  if (queue.waiting.size >= waitersMax) throw busyError(name, `${waitersMax} writers are already waiting`)
  const turn = deferred<void>()
  const waiter: Waiter = { gid, grant: turn.resolve }
  queue.waiting.add(waiter)
  const onAbort = (): never => {
    throw waitAbortedError(name, signal)
  }
  const onTimeout = (): never => {
    throw busyError(name, `other writers in this process kept it busy for longer than ${waitMs} ms`)
  }
  try {
    await withTimeout(withAbort(lifetime.untilClosed(turn.promise), signal, onAbort), waitMs, onTimeout)
  } catch (error) {
    // Its turn may have come at the same moment.
    if (!queue.waiting.delete(waiter)) grantNextTurn(file)
    // Ends the watches of its wait.
    turn.resolve()
    throw error
  }
}

export function waitAbortedError(name: string, signal: AbortSignal | undefined): HeadraceError {
  return new HeadraceError('wait-aborted', `The wait for SQLite '${name}' was aborted by its signal.`, { cause: signal?.reason })
}

function busyError(name: string, reason: string): HeadraceError {
  return new HeadraceError('sql-busy', `SQLite '${name}' has one writer at a time, and ${reason}. Try again.`, {
    details: { database: name },
    retryAfterMs: 100,
  })
}

function grantNextTurn(file: unknown): void {
  const queue = queues.get(file)
  if (queue === undefined) return
  const [first] = queue.waiting
  if (first === undefined) {
    queues.delete(file)
    return
  }
  queue.waiting.delete(first)
  queue.holder = first.gid
  first.grant()
}

function once(end: () => void): () => void {
  let isDone = false
  return () => {
    if (isDone) return
    isDone = true
    end()
  }
}
