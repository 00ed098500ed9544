/**
 * A first-come, first-served queue for the transactions of this process that write to the same SQLite file and stay
 * open across an `await`. The transaction at the head of the queue holds the file's *write turn*. SQLite allows only
 * one writer. Without the queue, the transactions would compete by polling, and some would starve.
 *
 * The write turn belongs to the file, so two connections to the same file share it. A transaction waits for other
 * processes by polling, while it holds the write turn.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'

const waitersMax = 10_000

export interface TurnOptions {
  /** Null if the write is not part of a global transaction. */
  readonly gid: string | null
  readonly waitMs: number
  readonly signal?: AbortSignal | undefined
}

interface Writer {
  readonly name: string
  /** The writer stops waiting when this lifetime ends. */
  readonly lifetime: Lifetime
}

interface Waiter {
  readonly gid: string | null
  grant(): void
}

interface WriteQueue {
  /** The global transaction that has the turn, if any. */
  holder: string | null
  readonly waiting: Set<Waiter>
}

/** Keyed by the real path of the file. A file has an entry only while it has a writer. */
const queues = new Map<unknown, WriteQueue>()

/**
 * Resolves with a function that releases the turn. `file` is the real path of the file, or any value that identifies an
 * in-memory database.
 *
 * Throws 'sql-busy' after `waitMs`, and 'wait-aborted' if the signal aborts. Throws 'protocol-unavailable' if the same
 * transaction already holds the file under another name, because the transaction would wait for itself.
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
  const turn = Promise.withResolvers<void>()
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
    // This waiter may have been granted the turn just as its wait failed.
    if (!queue.waiting.delete(waiter)) grantNextTurn(file)
    // Settle the promise, so that the abort and close listeners of this wait are removed.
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
