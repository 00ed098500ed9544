/** Where locks, queues and sagas are: what a --url of the command line names. */
import { existsSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { errorMessage } from '../std/thrown.ts'
import { CliError, exitCodes } from './exit.ts'
import { requireReadable } from './rights.ts'

const schemes = {
  redis: 'redis',
  rediss: 'redis',
  postgres: 'postgres',
  postgresql: 'postgres',
  mysql: 'mysql',
  mariadb: 'mysql',
  amqp: 'rabbitmq',
  amqps: 'rabbitmq',
  etcd: 'etcd',
  sqlite: 'sqlite',
  file: 'sqlite',
} as const

const examples = {
  redis: 'redis://…',
  postgres: 'postgres://…',
  mysql: 'mysql://…',
  rabbitmq: 'amqp://…',
  etcd: 'etcd://…',
  sqlite: 'the path of a SQLite file',
} as const

export type PlaceEngine = keyof typeof examples

/** The engine of a url, and the path of the file where it is SQLite. `what` is kept there, by those `engines`. Throws 'usage', never with a password. */
export function placeOf<Engine extends PlaceEngine>(
  url: string | undefined,
  what: string,
  engines: readonly Engine[],
): { readonly engine: Engine; readonly url: string; readonly file: string } {
  const hint = `Pass --url with ${engines.map((engine) => examples[engine]).join(', ')}.`
  if (url === undefined) throw new CliError(exitCodes.usage, 'usage', `The location of the ${what} was not specified.`, hint)
  const scheme = /^([a-z][a-z0-9+.-]+):/i.exec(url)?.[1]?.toLowerCase() ?? 'sqlite'
  const engine = engines.find((each) => each === schemes[scheme as keyof typeof schemes])
  if (engine === undefined) throw new CliError(exitCodes.usage, 'usage', `The URL scheme '${scheme}:' is not supported for ${what}.`, hint)
  return { engine, url, file: engine === 'sqlite' ? fileOf(url) : '' }
}

function fileOf(url: string): string {
  if (!/^file:/i.test(url)) return url.replace(/^sqlite:(?:\/\/)?/i, '')
  try {
    return fileURLToPath(url)
  } catch (error) {
    throw new CliError(exitCodes.usage, 'usage', `'${url}' is not a valid file URL: ${errorMessage(error)}.`, "Pass the file's path.")
  }
}

/**
 * An engine makes its file and tables where they are missing; who only looks
 * must find them there. Throws 'file-missing'. `what` is kept there by `maker`.
 */
export async function requireTables(file: string, names: readonly string[], what: string, maker: string): Promise<void> {
  const missing = new CliError(
    exitCodes.usage,
    'file-missing',
    `The file '${file}' does not exist or has no tables for ${what}.`,
    `Specify the file that your program passes to ${maker}.`,
  )
  requireReadable(file)
  if (!existsSync(file)) throw missing
  const { openToRead } = await import('../connections/sqlite/file.ts')
  try {
    const database = openToRead(file)
    try {
      const found = database.prepare('select name from sqlite_master').all() as { readonly name: string }[]
      if (!names.every((name) => found.some((each) => each.name === name))) throw missing
    } finally {
      database.close()
    }
  } catch (error) {
    if (error === missing) throw error
    throw new CliError(exitCodes.usage, 'file-failed', `${file} cannot be read: ${errorMessage(error)}.`)
  }
}
