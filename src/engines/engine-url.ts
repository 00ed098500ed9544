/** Where locks, queues and sagas are: what a --url of the command line names. */
import { fileURLToPath } from 'node:url'
import { errorMessage } from '../std/errors/thrown.ts'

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

/** The URL is missing or names no suitable engine. The command line reports this as a usage error. */
export class EngineUrlError extends Error {
  readonly hint: string

  constructor(message: string, hint: string) {
    super(message)
    this.name = 'EngineUrlError'
    this.hint = hint
  }
}

export type EngineName = keyof typeof examples

/** The engine of a url, and the path of the file where it is SQLite. `subject` is kept there, by those `engines`. Throws `EngineUrlError`, never with a password. */
export function parseEngineUrl<Engine extends EngineName>(
  url: string | undefined,
  subject: string,
  engines: readonly Engine[],
): { readonly engine: Engine; readonly url: string; readonly file: string } {
  const hint = `Pass --url with ${engines.map((engine) => examples[engine]).join(', ')}.`
  if (url === undefined) throw new EngineUrlError(`The location of the ${subject} was not specified.`, hint)
  const scheme = /^([a-z][a-z0-9+.-]+):/i.exec(url)?.[1]?.toLowerCase() ?? 'sqlite'
  const engine = engines.find((each) => each === schemes[scheme as keyof typeof schemes])
  if (engine === undefined) throw new EngineUrlError(`The URL scheme '${scheme}:' is not supported for ${subject}.`, hint)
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
