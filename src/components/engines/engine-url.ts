/** Parses the `--url` flag of the command line, which specifies where locks, queues or sagas are stored. */
import { fileURLToPath } from 'node:url'
import { urlMistake } from '../../std/net/url-mistakes.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'

const schemes = {
  redis: 'redis',
  rediss: 'redis',
  postgres: 'postgres',
  postgresql: 'postgres',
  postgis: 'postgres',
  pg: 'postgres',
  socket: 'postgres',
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

/** Thrown if the URL is missing or does not specify a suitable engine. The command line reports this as a usage error. */
export class EngineUrlError extends Error {
  readonly hint: string

  constructor(message: string, hint: string) {
    super(message)
    this.name = 'EngineUrlError'
    this.hint = hint
  }
}

export type EngineName = keyof typeof examples

/** Leaves out the name of a driver, as in `postgresql+asyncpg:`. */
const schemeOf = (url: string): string | undefined => /^\s*([a-z][a-z0-9.-]+)(?:\+\w+)?:/i.exec(url)?.[1]?.toLowerCase()

/** Returns the engine that the scheme of a URL stands for. A text without a scheme is the path of a SQLite file. */
export const engineOf = (url: string): EngineName | undefined => schemes[(schemeOf(url) ?? 'sqlite') as keyof typeof schemes]

/**
 * Returns the engine that a URL specifies and, for SQLite, the path of the file. `subject` names the stored data in
 * error messages, and `engines` lists the engines that can store it. Throws `EngineUrlError`, whose message never
 * contains a password.
 */
export function parseEngineUrl<Engine extends EngineName>(
  url: string | undefined,
  subject: string,
  engines: readonly Engine[],
): { readonly engine: Engine; readonly url: string; readonly file: string } {
  const hint = `Pass --url with ${engines.map((engine) => examples[engine]).join(', ')}.`
  if (url === undefined) throw new EngineUrlError(`The location of the ${subject} was not specified.`, hint)
  const scheme = schemeOf(url)
  if (scheme === undefined && url.includes('://')) throw new EngineUrlError(`The url of the ${subject} ${urlMistake(url)}.`, hint)
  const engine = engines.find((each) => each === engineOf(url))
  if (engine === undefined) throw new EngineUrlError(`The URL scheme '${scheme ?? 'sqlite'}:' is not supported for ${subject}.`, hint)
  return { engine, url, file: engine === 'sqlite' ? fileOf(url) : '' }
}

function fileOf(url: string): string {
  if (!/^file:/i.test(url)) return url.replace(/^sqlite:(?:\/\/)?/i, '')
  try {
    return fileURLToPath(url)
  } catch (error) {
    throw new EngineUrlError(`'${url}' is not a valid file URL: ${errorMessage(error)}.`, "Pass the file's path.")
  }
}
