/**
 * Writes the output of the command-line tool.
 *
 * With --json, standard output contains only JSON, and all human-readable text goes to standard error. Without --json,
 * results go to standard output, and progress and notices go to standard error. Colours are used only on a terminal,
 * and never with NO_COLOR (https://no-color.org) or TERM=dumb.
 *
 * Every line is treated as untrusted text and is escaped (`std/text/escape.ts`), so subcommands need not escape
 * anything. Until a line is written, its colours are represented by style markers. A style marker contains a random id
 * that only this process knows.
 */
import { randomUUID } from 'node:crypto'
import { formatCount } from '../../../std/text/format.ts'
import { escapeForDisplay, escapeLines } from '../../../std/text/escape.ts'
import { exitCodes } from './exit-codes.ts'

export type Style = 'bold' | 'dim' | 'red' | 'green' | 'yellow' | 'cyan'

const ansiCodes: Readonly<Record<Style, readonly [number, number]>> = {
  bold: [1, 22],
  dim: [2, 22],
  red: [31, 39],
  green: [32, 39],
  yellow: [33, 39],
  cyan: [36, 39],
}

const markerId = randomUUID()
const styleMarkers = new RegExp(`<${markerId}:(\\d+)>`, 'g')

/** Converts the style markers to colour codes, and escapes all other terminal control characters. */
export function renderLine(line: string): string {
  return escapeForDisplay(line).replace(styleMarkers, '\u001b[$1m')
}

export interface Terminal {
  readonly json: boolean
  /** True if standard error is a terminal, which means that a user is probably watching. */
  readonly isInteractive: boolean
  readonly columns: number
  /** Prints a human-readable line of the result. */
  print(line?: string): void
  /** Prints a progress line or a notice to standard error. */
  note(line: string): void
  /** Prints text for another program, such as SQL, without escaping it. The text must not contain any data from the app's callers. */
  printRaw(text: string): void
  /** Prints the value as one line of JSON to standard output. Does nothing without --json. */
  printJson(value: unknown): void
  /** Applies a colour or style to the text. The result contains style markers, so pass it only to `print`, `note` or `formatTable`. */
  style(style: Style, text: string): string
}

export interface TerminalStreams {
  readonly stdout: NodeJS.WritableStream & { readonly isTTY?: boolean; readonly columns?: number }
  readonly stderr: NodeJS.WritableStream & { readonly isTTY?: boolean; readonly columns?: number }
  readonly environment: Readonly<Record<string, string | undefined>>
}

export function createTerminal(
  json: boolean,
  streams: TerminalStreams = { stdout: process.stdout, stderr: process.stderr, environment: process.env },
): Terminal {
  const { stdout, stderr, environment } = streams
  const results = json ? stderr : stdout
  const coloured = results.isTTY === true && !environment['NO_COLOR'] && environment['TERM'] !== 'dumb'
  return {
    json,
    isInteractive: stderr.isTTY === true,
    columns: results.columns ?? 100,
    print: (line = '') => void results.write(`${renderLine(line)}\n`),
    note: (line) => void stderr.write(`${renderLine(line)}\n`),
    printRaw: (text) => void results.write(`${text}\n`),
    printJson(value) {
      if (json) stdout.write(`${escapeForDisplay(JSON.stringify(value))}\n`)
    },
    style: (style, text) => (coloured ? ansiCodes[style].map((code) => `<${markerId}:${code}>`).join(text) : text),
  }
}

/** For JSON output that is a log: adds `time`, in milliseconds since 1970, to each line, as the server's logger does. */
export function withTimes(terminal: Terminal): Terminal {
  return { ...terminal, printJson: (value) => terminal.printJson({ ...(value as object), time: Date.now() }) }
}

let hasStdoutFailed = false

/** True once a write to standard output has failed. A subcommand that only prints, in an endless loop, then stops. */
export const isStdoutClosed = (): boolean => hasStdoutFailed

/**
 * Ignores EPIPE on standard output and standard error, so that a closed pipe does not terminate a subcommand. `| head`
 * must not leave work half done. Ctrl-C also terminates `| tee` while a node is still finishing the work in flight.
 */
export function ignoreBrokenPipes(): void {
  process.stdout.on('error', () => {
    hasStdoutFailed = true
  })
  for (const stream of [process.stdout, process.stderr])
    stream.on('error', (error: NodeJS.ErrnoException) => error.code === 'EPIPE' || process.exit(exitCodes.failed))
}

/** The message may have several lines, such as a stack trace or the output of another program. */
export function printProblem(terminal: Terminal, kind: 'error' | 'warning', message: string): void {
  const [first, ...more] = escapeLines(message)
  terminal.note(`${terminal.style(kind === 'error' ? 'red' : 'yellow', kind)}: ${first}`)
  for (const line of more) terminal.note(line)
}

/** Combining accents and joiners occupy no terminal column. East Asian characters and emoji occupy two columns. */
const zeroWidth = /[\p{Mn}\p{Me}\p{Cf}]/gu
const wide = /[\u3000-\u9fff\uac00-\ud7a3\uff01-\uff60\p{Ideographic}]|(?!\p{Regional_Indicator})\p{Emoji_Presentation}/gu

/** Returns the number of terminal columns that the text occupies after escaping. Colour codes do not count. */
export function widthOf(text: string): number {
  return [...escapeForDisplay(text).replace(styleMarkers, '').replace(zeroWidth, '').replace(wide, '  ')].length
}

/** Escapes the text for display, and truncates it to `max` characters. The text must not contain colours. */
export function truncateText(text: string, max: number): string {
  // Truncate before escaping, because the text may be a body of several megabytes.
  const start = text.slice(0, max * 2)
  const characters = [...escapeForDisplay(start)]
  const fits = characters.length <= max && start.length === text.length
  return fits ? characters.join('') : `${characters.slice(0, Math.max(0, max - 1)).join('')}…`
}

export type Align = 'left' | 'right'

/** Formats rows as aligned columns. The columns are separated by two spaces, and each line is indented by two spaces. */
export function formatTable(rows: readonly (readonly string[])[], align: readonly Align[] = []): string[] {
  const widths: number[] = []
  for (const row of rows) {
    row.forEach((cell, column) => {
      widths[column] = Math.max(widths[column] ?? 0, widthOf(cell))
    })
  }
  return rows.map((row) => {
    const cells = row.map((cell, column) => {
      const gap = ' '.repeat((widths[column] ?? 0) - widthOf(cell))
      return align[column] === 'right' ? gap + escapeForDisplay(cell) : escapeForDisplay(cell) + gap
    })
    return `  ${cells.join('  ')}`.trimEnd()
  })
}

/** 0.1234 becomes "12.3 %". */
export function formatPercent(fraction: number): string {
  return Number.isFinite(fraction) ? `${(fraction * 100).toFixed(1)} %` : '–'
}

/** 123456 becomes "1,234.56". */
export function formatCents(cents: number): string {
  return `${cents < 0 ? '-' : ''}${formatCount(Math.floor(Math.abs(cents) / 100))}.${String(Math.abs(cents) % 100).padStart(2, '0')}`
}

/** If fewer columns than this are available for a text, it is not wrapped. */
const wrapColumnsMin = 30

/** Indents the continuation lines. If the output is a pipe, the text stays on one line, so that grep can match it. */
export function wrapText(terminal: Terminal, prefix: string, text: string): string[] {
  const indent = widthOf(prefix)
  const width = terminal.isInteractive && terminal.columns - indent >= wrapColumnsMin ? terminal.columns - indent : Number.POSITIVE_INFINITY
  const lines: string[] = []
  for (const word of text.split(' ')) {
    const longer = `${lines.at(-1)} ${word}`
    if (lines.length > 0 && widthOf(longer) <= width) lines[lines.length - 1] = longer
    else lines.push(word)
  }
  return lines.map((line, index) => (index === 0 ? prefix : ' '.repeat(indent)) + line)
}
