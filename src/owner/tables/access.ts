/**
 * One run of a command's handler, either batched (run.ts) or alone (direct.ts). A run ends when its handler returns or throws,
 * or when `fail` is called. From then on a read never settles, so code that nobody awaits neither continues nor rejects.
 */
import type { Row } from '../../databases/contract.ts'
import { HeadraceError } from '../../std/errors.ts'
import { shown } from '../../std/shown.ts'
import { isThenable } from '../../std/thenable.ts'
import type { BoundTable } from './layout.ts'
import type { Write } from './writes.ts'

/** The most calls of one run. They end a handler that loops. */
const readsMax = 10_000
const writesMax = 100_000

export abstract class Access {
  isOver = false
  #hasReturned = false
  #reads = 0
  #writes = 0

  abstract readonly hasPendingReads: boolean
  abstract get(table: BoundTable, key: Row): Promise<unknown>
  abstract find(table: BoundTable, where: Row): Promise<unknown>
  abstract nextId(table: BoundTable): Promise<unknown>
  protected abstract accept(write: Write): void
  /** Called once, with what the handler has returned or the error that ended the run. */
  protected abstract ended(result: unknown, hasFailed: boolean): void

  start(handler: () => unknown): void {
    try {
      const result = handler()
      if (isThenable(result))
        result.then(
          (value) => this.#return(value),
          (error: unknown) => this.fail(error),
        )
      else this.#return(result)
    } catch (error) {
      this.fail(error)
    }
  }

  /** Ends the run with this error, whatever the handler does afterwards. */
  fail(error: unknown): void {
    if (this.isOver) return
    this.isOver = true
    this.ended(error, true)
  }

  write(write: Write): void {
    if (!this.isOver) this.accept(write)
    else if (this.#hasReturned) warnOfLateWrite(write)
  }

  /** Called for each call of the handler. */
  count(isWrite: boolean): void {
    if (isWrite ? ++this.#writes <= writesMax : ++this.#reads <= readsMax) return
    const calls = isWrite ? `${writesMax} writes` : `${readsMax} reads`
    const error = new HeadraceError(
      'table-limit',
      `The handler made more than ${calls}. End its loop, or split the work into several commands.`,
    )
    this.fail(error)
    // A read that never settles ends a loop that awaits it, even inside `try`. Only an error ends a synchronous loop.
    if (isWrite || this.#reads > 2 * readsMax) throw error
  }

  #return(result: unknown): void {
    if (this.isOver) return
    if (this.hasPendingReads) {
      const message = 'The handler returned before one of its reads had finished. Await every get(), find() and nextId().'
      this.fail(new HeadraceError('table-misused', message))
      return
    }
    this.isOver = true
    this.#hasReturned = true
    this.ended(result, false)
  }
}

const warned = new Set<string>()

/** Throwing would end the process, because nobody awaits the code that makes such a write. */
function warnOfLateWrite({ shape }: Write): void {
  const message = `${shape.verb}() on the table '${shape.table.schema.name}' was ignored, because its handler had already returned. Await all work before the handler returns.`
  if (warned.has(message)) return
  warned.add(message)
  process.emitWarning(shown(message), { code: 'HEADRACE_LATE_WRITE' })
}
