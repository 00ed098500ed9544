/**
 * Where the command line writes.
 *
 * With --json, standard output carries JSON and nothing else; what people read
 * goes to standard error. Without it, results go to standard output and what
 * passes by (progress, notices) to standard error. Colours appear only on a
 * terminal, never with NO_COLOR (https://no-color.org) or TERM=dumb.
 *
 * Every line is taken for foreign text (`std/text/escape.ts`), so no command has to
 * think of it. Until it is written, a colour is a mark that only this process knows.
 */
import { randomUUID } from 'node:crypto'
import { formatCount } from '../../std/text/format.ts'
import { escapeForDisplay, escapeLines } from '../../std/text/escape.ts'
import { exitCodes } from './exit-codes.ts'

export type Style = 'bold' | 'dim' | 'red' | 'green' | 'yellow' | 'cyan'

/** The numbers by which a terminal begins and ends each style. */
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

/** A line as it is written: with its colours, and with no other order to the terminal. */
export function renderLine(line: string): string {
  return escapeForDisplay(line).replace(styleMarkers, '\u001b[$1m')
}

export interface Terminal {
  readonly json: boolean
  /** True when a person watches: standard error is a terminal. */
  readonly isInteractive: boolean
  readonly columns: number
  /** A line of the result, for people. */
  print(line?: string): void
  /** A line that passes by: progress, notices. */
  note(line: string): void
  /** Text for another program, such as SQL, byte for byte. Nothing in it may come from callers. */
  printRaw(text: string): void
  /** One JSON document on a line of standard output; only with --json. */
  printJson(value: unknown): void
  /** Only for `print`, `note` and `formatTable`. */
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

/** For a command whose JSON lines are a log: each has `time`, in milliseconds since 1970, like the lines of the server's logger. */
export function withTimes(terminal: Terminal): Terminal {
  return { ...terminal, printJson: (value) => terminal.printJson({ ...(value as object), time: Date.now() }) }
}

let hasStdoutFailed = false

/** For a command that only prints, and has no end of its own. */
export const isStdoutClosed = (): boolean => hasStdoutFailed

/**
 * A reader that goes away early is no error, and ends no command: `| head` must leave no
 * work half done, and Ctrl-C ends `| tee` while a node still finishes what is in flight.
 */
export function ignoreBrokenPipes(): void {
  process.stdout.on('error', () => {
    hasStdoutFailed = true
  })
  for (const stream of [process.stdout, process.stderr])
    stream.on('error', (error: NodeJS.ErrnoException) => error.code === 'EPIPE' || process.exit(exitCodes.failed))
}

/** Notes an error or a warning, whose message may have lines: a stack, or what another program said. */
export function printProblem(terminal: Terminal, kind: 'error' | 'warning', message: string): void {
  const [first, ...more] = escapeLines(message)
  terminal.note(`${terminal.style(kind === 'error' ? 'red' : 'yellow', kind)}: ${first}`)
  for (const line of more) terminal.note(line)
}

/** Accents and joiners take no column; East Asian letters and emoji take two. */
const zeroWidth = /[\p{Mn}\p{Me}\p{Cf}]/gu
const wide = /[\u3000-\u9fff\uac00-\ud7a3\uff01-\uff60\p{Ideographic}]|(?!\p{Regional_Indicator})\p{Emoji_Presentation}/gu

/** How many columns a text takes as it is written; colours take none. */
export function widthOf(text: string): number {
  return [...escapeForDisplay(text).replace(styleMarkers, '').replace(zeroWidth, '').replace(wide, '  ')].length
}

/** A text without colours as it is written, cut to `max` characters. */
export function truncateText(text: string, max: number): string {
  // Cut first: a body may have megabytes.
  const start = text.slice(0, max * 2)
  const characters = [...escapeForDisplay(start)]
  const fits = characters.length <= max && start.length === text.length
  return fits ? characters.join('') : `${characters.slice(0, Math.max(0, max - 1)).join('')}…`
}

export type Align = 'left' | 'right'

/** Rows as aligned columns with two spaces between them and an indent of two. */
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

/** 0.1234 → 12.3 % */
export function formatPercent(fraction: number): string {
  return Number.isFinite(fraction) ? `${(fraction * 100).toFixed(1)} %` : '–'
}

/** Cents as an amount: 123456 → 1,234.56 */
export function formatCents(cents: number): string {
  return `${cents < 0 ? '-' : ''}${formatCount(Math.floor(Math.abs(cents) / 100))}.${String(Math.abs(cents) % 100).padStart(2, '0')}`
}
