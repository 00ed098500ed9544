/** Parses the command-line options of `npm run simulate`. */
import { parseArgs } from 'node:util'
import { partitionsMax } from '../../dist/app/routing.js'
import type { Partitioning } from './app.ts'
import { type ComponentName, components } from './components.ts'
import { type Layout, layouts } from './databases.ts'
import { faults } from './faults/inject.ts'
import { wrapped } from './text.ts'

export const usage = `npm run simulate -- [options]
npm run simulate -- planted [fault …]   pins a seed for each planted fault

  --seeds N       so many histories (default: 100)
  --minutes N     ends after so long, however many are left
  --seed N        the first one; alone, only that one
  --tell          all that happens in it
  --sql           and each statement
  --seconds N     how long things go wrong in a history (default: 60)
  --faults A,B    only faults of these kinds
  --lasting       one fault of a node or a server at a time, which lasts
  --drift         each clock is as fast or as slow as it may be
  --databases A,B only apps with these databases
  --beside A,B    with this beside the app, and nothing else
  --partitions N  an app with so many partitions, and with follow-ups
  --shards        each partition on a server of its own
  --nodes N       so many nodes, if home is on a server (default: 2 or 3)
  --only f1,c2.3  only these faults and requests, as a shrunk history names them
  --luck N        other delays for the same faults and requests
  --tries N       histories that a violation is shrunk with (default: 60; 0: none)
  --first         end after the first violation

${wrapped(`Faults: ${Object.keys(faults).join(', ')}.`, 8)}
${wrapped(`Databases: ${Object.keys(layouts).join(', ')}.`, 11)}
${wrapped(`Beside the app: ${Object.keys(components).join(', ')}.`, 16)}

Exits with 1 when a promise was broken, and with 2 for a wrong option.
`

export interface RunOptions {
  readonly firstSeed: number
  readonly seeds: number
  /** The difference between two consecutive seeds of this process. Other processes run the seeds in between. */
  readonly seedStep: number
  readonly minutes: number
  readonly verbose: boolean
  readonly sql: boolean
  readonly seconds: number
  readonly delaySeed: number
  readonly shrinkAttempts: number
  readonly faults: readonly string[] | undefined
  readonly lasting: boolean
  readonly hasMaxDrift: boolean
  readonly databases: readonly Layout[] | undefined
  readonly components: readonly ComponentName[] | undefined
  readonly partitioning: Partitioning | undefined
  readonly nodes: number | undefined
  readonly only: ReadonlySet<string> | null
  readonly stopAtFirst: boolean
}

type NumberOption = 'seed' | 'seeds' | 'every' | 'minutes' | 'seconds' | 'luck' | 'tries' | 'partitions' | 'nodes'

const textOption = { type: 'string' } as const
const flag = { type: 'boolean' } as const

/** Parses the arguments, and throws if one is invalid. Returns null if the user asked for help. */
export function parseOptions(args: readonly string[]): RunOptions | null {
  const { values } = parseArgs({
    args: [...args],
    options: {
      seed: textOption,
      seeds: textOption,
      every: textOption,
      minutes: textOption,
      seconds: textOption,
      luck: textOption,
      tries: textOption,
      faults: textOption,
      databases: textOption,
      beside: textOption,
      only: textOption,
      partitions: textOption,
      nodes: textOption,
      shards: flag,
      tell: flag,
      sql: flag,
      first: flag,
      lasting: flag,
      drift: flag,
      help: { type: 'boolean', short: 'h' },
    },
  })
  if (values.help === true) return null
  const number = (name: NumberOption, fallback: number, min: number): number => {
    const text = values[name]
    const value = text === undefined ? fallback : Number(text)
    if (!Number.isSafeInteger(value) || value < min || text === '')
      throw new Error(`--${name} is a whole number from ${min}, not '${text}'.`)
    return value
  }
  const namesOf = (text: string | undefined, kind: string, choices: object): string[] | undefined => {
    const names = text?.split(',')
    const unknown = names?.find((name) => !Object.hasOwn(choices, name))
    if (unknown !== undefined) throw new Error(`There is no ${kind} '${unknown}'.`)
    return names
  }
  const partitioning =
    values.partitions === undefined ? undefined : { count: number('partitions', 2, 2), hasShards: values.shards === true }
  if (partitioning === undefined && values.shards === true) throw new Error('--shards needs --partitions.')
  if (partitioning !== undefined) {
    if (partitioning.count > partitionsMax) throw new Error(`--partitions is at most ${partitionsMax}.`)
    if ((values.databases ?? 'one-server') !== 'one-server') throw new Error('With --partitions, --databases can only be one-server.')
    if (!/^(none|follow-ups)$/.test(values.beside ?? 'none')) throw new Error('With --partitions, --beside is none or follow-ups.')
  }
  return {
    partitioning,
    nodes: values.nodes === undefined ? undefined : number('nodes', 2, 1),
    firstSeed: number('seed', 1, 0),
    seeds: number('seeds', values.seed === undefined ? 100 : 1, 1),
    seedStep: number('every', 1, 1),
    minutes: number('minutes', Number.MAX_SAFE_INTEGER, 1),
    verbose: values.tell === true || values.sql === true,
    sql: values.sql === true,
    seconds: number('seconds', 60, 4),
    delaySeed: number('luck', 0, 0),
    shrinkAttempts: number('tries', 60, 0),
    faults: namesOf(values.faults, 'fault', faults),
    lasting: values.lasting === true,
    hasMaxDrift: values.drift === true,
    databases: namesOf(values.databases, 'choice of databases', layouts) as Layout[] | undefined,
    components: namesOf(values.beside, 'choice beside the app', components) as ComponentName[] | undefined,
    only: values.only === undefined ? null : new Set(values.only.split(',')),
    stopAtFirst: values.first === true,
  }
}
