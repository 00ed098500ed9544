/** The command line of `npm run simulate`. */
import { parseArgs } from 'node:util'
import { type BesideName, besides } from './components.ts'
import { type Layout, layouts } from './databases.ts'
import { faults } from './faults/problems.ts'
import { wrapped } from './text.ts'

export const usage = `npm run simulate -- [options]
npm run simulate -- planted [rule …]   finds faults that are put into the code

  --seeds N       so many histories (default: 100)
  --minutes N     ends after so long, however many are left
  --seed N        the first one; alone, only that one
  --tell          all that happens in it
  --sql           and each statement
  --seconds N     how long things go wrong in a history (default: 60)
  --faults A,B    only faults of these kinds
  --lasting       one fault of a node at a time, which lasts
  --databases A,B only apps with these databases
  --beside A,B    with this beside the app, and nothing else
  --only f1,c2.3  only these faults and requests, as a shrunk history names them
  --luck N        other delays for the same faults and requests
  --tries N       histories that a violation is shrunk with (default: 60; 0: none)
  --first         end after the first violation

${wrapped(`Faults: ${Object.keys(faults).join(', ')}.`, 8)}
${wrapped(`Databases: ${Object.keys(layouts).join(', ')}.`, 11)}
${wrapped(`Beside the app: ${Object.keys(besides).join(', ')}.`, 16)}

Exits with 1 when a promise was broken, and with 2 for a wrong option.
`

export interface Call {
  readonly first: number
  readonly seeds: number
  /** From one seed to the next: others have those between them. */
  readonly every: number
  readonly minutes: number
  readonly tell: boolean
  readonly sql: boolean
  readonly seconds: number
  readonly luck: number
  readonly tries: number
  readonly faults: readonly string[] | undefined
  readonly lasting: boolean
  readonly databases: readonly Layout[] | undefined
  readonly beside: readonly BesideName[] | undefined
  readonly only: ReadonlySet<string> | null
  readonly untilFirst: boolean
}

const whole = { type: 'string' } as const
const flag = { type: 'boolean' } as const

/** Throws what is wrong with the arguments; null: help is asked for. */
export function readCall(args: readonly string[]): Call | null {
  const { values } = parseArgs({
    args: [...args],
    options: {
      seed: whole,
      seeds: whole,
      every: whole,
      minutes: whole,
      seconds: whole,
      luck: whole,
      tries: whole,
      faults: whole,
      databases: whole,
      beside: whole,
      only: whole,
      tell: flag,
      sql: flag,
      first: flag,
      lasting: flag,
      help: { type: 'boolean', short: 'h' },
    },
  })
  if (values.help === true) return null
  const number = (
    name: 'seed' | 'seeds' | 'every' | 'minutes' | 'seconds' | 'luck' | 'tries',
    otherwise: number,
    least: number,
  ): number => {
    const given = values[name]
    const value = given === undefined ? otherwise : Number(given)
    if (!Number.isSafeInteger(value) || value < least || given === '')
      throw new Error(`--${name} is a whole number from ${least}, not '${given}'.`)
    return value
  }
  const named = (given: string | undefined, what: string, among: object): string[] | undefined => {
    const names = given?.split(',')
    const unknown = names?.find((name) => !Object.hasOwn(among, name))
    if (unknown !== undefined) throw new Error(`There is no ${what} '${unknown}'.`)
    return names
  }
  return {
    first: number('seed', 1, 0),
    seeds: number('seeds', values.seed === undefined ? 100 : 1, 1),
    every: number('every', 1, 1),
    minutes: number('minutes', Number.MAX_SAFE_INTEGER, 1),
    tell: values.tell === true || values.sql === true,
    sql: values.sql === true,
    seconds: number('seconds', 60, 4),
    luck: number('luck', 0, 0),
    tries: number('tries', 60, 0),
    faults: named(values.faults, 'fault', faults),
    lasting: values.lasting === true,
    databases: named(values.databases, 'choice of databases', layouts) as Layout[] | undefined,
    beside: named(values.beside, 'choice beside the app', besides) as BesideName[] | undefined,
    only: values.only === undefined ? null : new Set(values.only.split(',')),
    untilFirst: values.first === true,
  }
}
