/** Parses the values of command-line flags, and generates flags from tables of limits. */
import { validateHeaderName, validateHeaderValue } from 'node:http'
import { InvalidArgumentError, Option, type Command } from 'commander'
import { flagName } from '../../../app/options.ts'

/** The app and the server define their limits in this form. */
export type LimitTable = Readonly<
  Record<string, { readonly default: number; readonly min: number; readonly max: number; readonly about: string }>
>

export function addLimitFlags(command: Command, heading: string, limits: LimitTable): void {
  for (const [name, { default: value, min, max, about }] of Object.entries(limits)) {
    command.addOption(
      new Option(`${flagName(name)} <n>`, `${about} (default: ${value})`).argParser(integerParser(min, max)).helpGroup(heading),
    )
  }
}

export function pickLimits<Table extends LimitTable>(
  options: Readonly<Record<string, unknown>>,
  limits: Table,
): { [K in keyof Table]?: number } {
  const picked: Record<string, number> = {}
  for (const name of Object.keys(limits)) {
    const value = options[name]
    if (typeof value === 'number') picked[name] = value
  }
  return picked as { [K in keyof Table]?: number }
}

export function dataOption(description: string): Option {
  return new Option('--data <folder>', description).env('HEADRACE_DATA_DIR').default('data')
}

export function integerParser(min: number, max: number = Number.MAX_SAFE_INTEGER): (text: string) => number {
  return (text) => {
    const value = Number(text.replace(/(?<=\d)_(?=\d)/g, ''))
    if (text.trim() === '' || !Number.isSafeInteger(value) || value < min || value > max) {
      throw new InvalidArgumentError(
        max === Number.MAX_SAFE_INTEGER
          ? `It must be a whole number of at least ${min}.`
          : `It must be a whole number from ${min} to ${max}.`,
      )
    }
    return value
  }
}

export function parseFraction(text: string): number {
  const value = text.endsWith('%') ? Number(text.slice(0, -1)) / 100 : Number(text)
  if (text.trim() === '' || !(value >= 0 && value <= 1))
    throw new InvalidArgumentError('It must be a fraction from 0 to 1, such as 0.1 or 10%.')
  return value
}

const unitMs: Readonly<Record<string, number>> = { ms: 1, s: 1000, m: 60_000, min: 60_000, h: 3_600_000, d: 86_400_000 }

/** Parses a duration such as 500ms, 10s, 2m or 1d, and returns milliseconds. A number without a unit means seconds. */
export function parseDuration(text: string): number {
  const match = /^(\d+(?:\.\d+)?)\s*(ms|s|m|min|h|d)?$/.exec(text.trim())
  const value = match === null ? Number.NaN : Math.round(Number(match[1]) * (unitMs[match[2] ?? 's'] ?? 1000))
  if (!Number.isSafeInteger(value)) throw new InvalidArgumentError('It must be a duration, such as 500ms, 10s or 2m.')
  return value
}

export type HeaderFields = Readonly<Record<string, string>>

/** Creates the repeatable --header option, which sends the credentials that identify the caller to the app. */
export function headerOption(): Option {
  return new Option('-H, --header <field>', "header field to send, such as 'Authorization: Bearer …'; may be repeated").argParser(
    collectHeader,
  )
}

function collectHeader(text: string, previous: HeaderFields = {}): HeaderFields {
  const [, name = '', value = ''] = /^([^:]*):\s*(.*)$/.exec(text) ?? []
  try {
    validateHeaderName(name)
    validateHeaderValue(name, value)
  } catch {
    throw new InvalidArgumentError("It must be a header field, such as 'Authorization: Bearer …'.")
  }
  return { ...previous, [name.toLowerCase()]: value }
}

/** Parses the address of a node into a URL. Accepts http://host:port, host:port, or :port for the local machine. */
export function parseAddress(text: string): string {
  const withHost = text.startsWith(':') ? `127.0.0.1${text}` : text
  const withScheme = /^[a-z]+:\/\//i.test(withHost) ? withHost : `http://${withHost}`
  if (!URL.canParse(withScheme)) throw new InvalidArgumentError('It must be an address, such as http://127.0.0.1:8080.')
  const url = new URL(withScheme)
  if (url.protocol !== 'http:' && url.protocol !== 'https:') throw new InvalidArgumentError('It must begin with http:// or https://.')
  return url.href.replace(/\/+$/, '')
}
