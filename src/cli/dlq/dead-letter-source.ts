/** The dead letters of a node or a data directory, page by page, and the filter that operators narrow them by. */
import type { DeadLetterDocument } from '../../edge/routes/admin.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { CliError } from '../shell/exit-codes.ts'
import { localDeadLetters } from '../shell/home-reader.ts'
import { requestNodeJson, type RemoteOptions } from '../shell/node-requests.ts'
import { errorPattern } from '../../std/errors/error-pattern.ts'

export interface DeadLetterSource extends RemoteOptions {
  readonly data?: string | undefined
}

export interface DeadLetterFilter {
  /** The name of a command. */
  readonly command?: string | undefined
  /** A code, or a part of a message or of its pattern. */
  readonly error?: string | undefined
}

export interface DeadLetterPage {
  readonly deadLetters: DeadLetterDocument[]
  readonly more: boolean
}

export type ReadPage = (after: number, limit: number, bytes?: number) => Promise<DeadLetterPage>

/** Letters of the first page and of any page, and about how many characters a page has: the owner reads it in one go, with all inputs. Earlier releases heed only the number of letters. */
const firstPageSize = 100
const pageSizeMax = 1_000
const pageCharactersMax = 4 * 1024 ** 2

export function pageReader(source: DeadLetterSource): ReadPage {
  return (after, limit, bytes) =>
    source.data === undefined
      ? requestNodeJson(source, 'GET', `/admin/dead-letters?after=${after}&limit=${limit}${bytes === undefined ? '' : `&bytes=${bytes}`}`)
      : localDeadLetters(source.data, { after, limit })
}

/** Every dead letter past a position, oldest first. */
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

/** As on the command line; empty for no filter. */
export function formatFilter({ command, error }: DeadLetterFilter): string {
  return Object.entries({ command, error })
    .flatMap(([name, value]) => (value === undefined ? [] : [`--${name} ${shellWord(value)}`]))
    .join(' ')
}
