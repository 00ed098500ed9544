/**
 * Reads dead letters page by page, from a node or from a data directory. Also defines the filter that operators use to
 * select dead letters.
 */
import type { DeadLetterDocument } from '../../edge/routes/admin.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import { isInstance } from '../../std/errors/thrown-values.ts'
import { CliError } from '../shell/exit-codes.ts'
import { localDeadLetters } from '../shell/home-reader.ts'
import { requestNodeJson, type RemoteOptions } from '../shell/node-requests.ts'
import { errorPattern } from '../../std/errors/error-pattern.ts'

export interface DeadLetterSource extends RemoteOptions {
  readonly data?: string | undefined
}

export interface DeadLetterFilter {
  /** Matches only the dead letters of the command with this name. */
  readonly command?: string | undefined
  /**
   * Matches the dead letters that have this error code, or whose error message or message pattern (see `errorPattern`)
   * contains this text.
   */
  readonly error?: string | undefined
}

export interface DeadLetterPage {
  readonly deadLetters: DeadLetterDocument[]
  readonly more: boolean
}

export type ReadPage = (after: number, limit: number, bytes?: number) => Promise<DeadLetterPage>

/**
 * The page limits: the number of dead letters in the first page, the maximum number in any page, and the approximate
 * maximum size of a page in characters. The size is limited because the owner reads a whole page at once, including all
 * inputs. Earlier releases enforce only the number of dead letters.
 */
const firstPageSize = 100
const pageSizeMax = 1_000
const pageCharactersMax = 4 * 1024 ** 2

export function pageReader(source: DeadLetterSource): ReadPage {
  return (after, limit, bytes) =>
    source.data === undefined
      ? requestNodeJson(source, 'GET', `/admin/dead-letters?after=${after}&limit=${limit}${bytes === undefined ? '' : `&bytes=${bytes}`}`)
      : localDeadLetters(source.data, { after, limit })
}

/** Yields every dead letter after the given position, oldest first. */
export async function* iterateDeadLetters(read: ReadPage, after = 0): AsyncGenerator<DeadLetterDocument> {
  let [position, limit] = [after, firstPageSize]
  for (;;) {
    const page = await read(position, limit, pageCharactersMax).catch((error: unknown) => {
      if (isInstance(error, CliError) && error.code === 'message-too-large' && limit > 1) return null
      throw error
    })
    if (page === null) {
      limit = Math.ceil(limit / 4)
      continue
    }
    yield* page.deadLetters
    const last = page.deadLetters.at(-1)
    if (!page.more || last === undefined) return
    position = last.position
    limit = Math.min(pageSizeMax, Math.ceil((limit * pageCharactersMax) / JSON.stringify(page).length))
  }
}

export function matchesFilter(deadLetter: DeadLetterDocument, { command, error }: DeadLetterFilter): boolean {
  if (command !== undefined && deadLetter.command !== command) return false
  return error === undefined || deadLetter.code === error || deadLetter.message.includes(error) || errorPattern(deadLetter).includes(error)
}

/** Formats a filter as command-line flags. Returns an empty string if no filter is set. */
export function formatFilter({ command, error }: DeadLetterFilter): string {
  return Object.entries({ command, error })
    .flatMap(([name, value]) => (value === undefined ? [] : [`--${name} ${shellWord(value)}`]))
    .join(' ')
}
