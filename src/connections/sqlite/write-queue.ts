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
import { unless, within } from '../../std/async/timeout.ts'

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
  readonly life: Lifetime
}

interface Waiter {
  readonly gid: string | null
  go(): void
}

interface Line {
  /** The transaction whose turn it is. */
  holder: string | null
  readonly waiting: Set<Waiter>
}

/** By real path; a file that nobody writes to has none. */
const lines = new Map<unknown, Line>()

/**
 * Resolves when it is the caller's turn, with what ends it. `file` is the real
 * path, or anything else that stands for a database in memory. Throws 'sql-busy'
 * when it takes longer than `waitMs`, and 'wait-aborted'; 'protocol-unavailable'
 * when the same transaction holds the file under another name, since it would
 * wait for itself.
 */
export async function takeTurn(file: unknown, writer: Writer, options: TurnOptions): Promise<() => void> {
  const { gid, signal } = options
  if (signal?.aborted === true) throw waitAborted(writer.name, signal)
  const line = lines.get(file)
  if (line === undefined) lines.set(file, { holder: gid, waiting: new Set() })
  else await waitInLine(file, line, writer, options)
  return once(() => next(file))
}

async function waitInLine(file: unknown, line: Line, { name, life }: Writer, { gid, waitMs, signal }: TurnOptions): Promise<void> {
  if (gid !== null && line.holder === gid)
    throw new HeadraceError(
      'protocol-unavailable',
      `SQLite '${name}' is the file ${String(file)}, which this transaction already uses under another name. Give each file only one name.`,
      { details: { database: name, gid } },
    )
  if (line.waiting.size >= waitersMax) throw busy(name, `${waitersMax} writers are already waiting`)
  const turn = deferred<void>()
  const waiter: Waiter = { gid, go: turn.resolve }
  line.waiting.add(waiter)
  const whenAborted = (): never => {
    throw waitAborted(name, signal)
  }
  const whenLate = (): never => {
    throw busy(name, `other writers in this process kept it busy for longer than ${waitMs} ms`)
  }
  try {
    await within(unless(life.during(turn.promise), signal, whenAborted), waitMs, whenLate)
  } catch (error) {
    // Its turn may have come at the same moment.
    if (!line.waiting.delete(waiter)) next(file)
    // Ends the watches of its wait.
    turn.resolve()
    throw error
  }
}

export function waitAborted(name: string, signal: AbortSignal | undefined): HeadraceError {
  return new HeadraceError('wait-aborted', `The wait for SQLite '${name}' was aborted by its signal.`, { cause: signal?.reason })
}

function busy(name: string, why: string): HeadraceError {
  return new HeadraceError('sql-busy', `SQLite '${name}' has one writer at a time, and ${why}. Try again.`, {
    details: { database: name },
    retryAfterMs: 100,
  })
}

function next(file: unknown): void {
  const line = lines.get(file)
  if (line === undefined) return
  const [first] = line.waiting
  if (first === undefined) {
    lines.delete(file)
    return
  }
  line.waiting.delete(first)
  line.holder = first.gid
  first.go()
}

function once(end: () => void): () => void {
  let over = false
  return () => {
    if (over) return
    over = true
    end()
  }
}
