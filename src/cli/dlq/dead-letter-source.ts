/** The dead letters of a node or a data directory, page by page, and the filter that operators narrow them by. */
import type { LetterDocument } from '../../edge/routes/admin.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { CliError } from '../shell/exit-codes.ts'
import { localDeadLetters } from '../shell/home-reader.ts'
import { askNodeJson, type RemoteOptions } from '../shell/node-requests.ts'
import { errorPattern } from '../../std/errors/error-pattern.ts'

export interface Source extends RemoteOptions {
  readonly data?: string | undefined
}

export interface Filter {
  /** The name of a command. */
  readonly command?: string | undefined
  /** A code, or a part of a message or of its pattern. */
  readonly error?: string | undefined
}

export interface Page {
  readonly deadLetters: LetterDocument[]
  readonly more: boolean
}

export type ReadPage = (after: number, limit: number, bytes?: number) => Promise<Page>

/** Letters of the first page and of any page, and about how many characters a page has: the owner reads it in one go, with all inputs. Earlier releases heed only the number of letters. */
const firstPageLetters = 100
const pageLettersMax = 1_000
const pageCharactersMax = 4 * 1024 ** 2

export function pagesOf(source: Source): ReadPage {
  return (after, limit, bytes) =>
    source.data === undefined
      ? askNodeJson(source, 'GET', `/admin/dead-letters?after=${after}&limit=${limit}${bytes === undefined ? '' : `&bytes=${bytes}`}`)
      : localDeadLetters(source.data, { after, limit })
}

/** Every dead letter past a position, oldest first. */
export async function* lettersOf(read: ReadPage, after = 0): AsyncGenerator<LetterDocument> {
  let [position, limit] = [after, firstPageLetters]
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
    limit = Math.min(pageLettersMax, Math.ceil((limit * pageCharactersMax) / JSON.stringify(page).length))
  }
}

export function matches(letter: LetterDocument, { command, error }: Filter): boolean {
  if (command !== undefined && letter.command !== command) return false
  return error === undefined || letter.code === error || letter.message.includes(error) || errorPattern(letter).includes(error)
}

/** As on the command line; empty for no filter. */
export function filterText({ command, error }: Filter): string {
  return Object.entries({ command, error })
    .flatMap(([name, value]) => (value === undefined ? [] : [`--${name} ${shellWord(value)}`]))
    .join(' ')
}
