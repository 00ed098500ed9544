/** The options of `rabbitmqQueue(…)`: checked when the engine is made, and where the broker is, without a password in it. */
import type { ConnectionOptions } from 'node:tls'
import { inspect } from 'node:util'
import { type Tls, tlsOptions } from '../../connections/tls.ts'
import { parseServerUrl } from '../../connections/url.ts'
import { checkBounds, checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { WindowBounds } from './publishing/confirm-window.ts'

export interface RabbitmqQueueOptions {
  /** `amqp://user:password@host:port/vhost`, or `amqps://` for TLS. Default: amqp://guest:guest@127.0.0.1:5672 */
  readonly url?: string | undefined
  /** Certificates and the like for `amqps://`, as `tls.connect` takes them. They go before what the url says. */
  readonly tls?: ConnectionOptions | undefined
  /** Longest time for one call, reconnection included, in milliseconds. Default: 10000. */
  readonly timeoutMs?: number | undefined
  /** Longest time to connect once, in milliseconds. Default: 5000. */
  readonly connectTimeoutMs?: number | undefined
  /**
   * How long a connection may be silent before either side gives it up, in
   * seconds. A process that is busy for longer loses its connection and
   * connects again; one that is dead keeps its partitions for up to twice as
   * long. Default: 30.
   */
  readonly heartbeatSeconds?: number | undefined
  /** Messages that are published and not yet confirmed. Default: found from what the broker confirms, up to confirmWindowMax. */
  readonly confirmWindow?: number | undefined
  /** Highest confirm window that is found, in messages. Default: 4096. */
  readonly confirmWindowMax?: number | undefined
  /** Bytes of messages that are published and not yet confirmed. Default: 16777216. */
  readonly confirmWindowBytes?: number | undefined
  /** Messages that wait for room in the window; past it 'overloaded'. Default: 100000. */
  readonly waitingMax?: number | undefined
  /** Messages that a partition's consumer has before it acknowledges: AMQP counts no bytes, so bound their size too. Default: 5000. */
  readonly prefetch?: number | undefined
  /** The `consumer_timeout` of the broker, which it tells no client, in milliseconds. Messages that wait here are fetched anew before it. Default: 1800000. */
  readonly consumerTimeoutMs?: number | undefined
}

export interface ResolvedOptions {
  readonly target: BrokerTarget
  readonly tls: ConnectionOptions
  readonly timeoutMs: number
  readonly connectTimeoutMs: number
  readonly heartbeatSeconds: number
  /** Both are the same where it is fixed. */
  readonly confirmWindow: WindowBounds
  readonly confirmWindowBytes: number
  readonly waitingMax: number
  readonly prefetch: number
  readonly consumerTimeoutMs: number
}

/** Where a broker is and who we are there. Printing it shows no password. */
export class BrokerTarget {
  readonly protocol: 'amqp' | 'amqps'
  readonly hostname: string
  readonly port: number
  readonly username: string
  readonly vhost: string
  /** `?heartbeat=` of the url, in seconds. */
  readonly heartbeatSeconds: number | undefined
  readonly #password: string
  readonly #tls: Tls | false | undefined

  constructor(url: string) {
    let parsed: URL
    try {
      parsed = new URL(url)
    } catch {
      throw new HeadraceError('option-invalid', 'The url of RabbitMQ is not a URL: write amqp://user:password@host:port/vhost.')
    }
    if (parsed.protocol !== 'amqp:' && parsed.protocol !== 'amqps:')
      throw new HeadraceError('option-invalid', `The url of RabbitMQ must start with amqp:// or amqps://, not ${parsed.protocol}//.`)
    if (parsed.hash !== '') throw new HeadraceError('option-invalid', "A '#' in the url of RabbitMQ is written %23.")
    const { parameters, tls } = parseServerUrl('RabbitMQ', url, { parameters: ['heartbeat'] })
    this.#tls = tls
    this.heartbeatSeconds = parameters.has('heartbeat') ? Number(parameters.get('heartbeat')) : undefined
    const path = parsed.pathname.replace(/^\//, '')
    if (path.includes('/')) throw new HeadraceError('option-invalid', "A '/' in the vhost of RabbitMQ is written %2F in its url.")
    this.protocol = tls ? 'amqps' : 'amqp'
    this.hostname = parsed.hostname === '' ? '127.0.0.1' : parsed.hostname.replace(/^\[|\]$/g, '')
    this.port = parsed.port === '' ? (this.protocol === 'amqps' ? 5671 : 5672) : Number(parsed.port)
    const hasCredentials = parsed.username !== '' || parsed.password !== ''
    this.username = hasCredentials ? decodeUrlPart(parsed.username) : 'guest'
    this.#password = hasCredentials ? decodeUrlPart(parsed.password) : 'guest'
    this.vhost = path === '' ? '/' : decodeUrlPart(path)
  }

  /** Only for the client of AMQP. */
  get password(): string {
    return this.#password
  }

  /** Whether the url neither asks for TLS nor forbids it. */
  get isTlsUnspecified(): boolean {
    return this.#tls === undefined
  }

  /** What the url says of TLS, with its certificates as they are now. Throws 'engine-refused'. */
  tlsOptions(): ConnectionOptions {
    return this.#tls ? tlsOptions('RabbitMQ', this.#tls, {}) : {}
  }

  /** For messages: host, port and vhost. */
  get address(): string {
    return `${this.hostname}:${this.port}${this.vhost === '/' ? '' : `/${this.vhost}`}`
  }

  /** A text without the password, should the client or the broker have put it there. */
  redact(text: string): string {
    const line = (text.split('\n')[0] ?? '').trim().slice(0, 400)
    return this.#password.length < 4 || this.#password === this.username ? line : line.replaceAll(this.#password, '***')
  }

  [inspect.custom](): string {
    return `Target(${this.address})`
  }
}

const numberBounds = {
  timeoutMs: { default: 10_000, min: 100, max: 600_000 },
  connectTimeoutMs: { default: 5_000, min: 50, max: 600_000 },
  heartbeatSeconds: { default: 30, min: 1, max: 3_600 },
  confirmWindowMax: { default: 4_096, min: 1, max: 65_535 },
  confirmWindowBytes: { default: 16 * 1024 ** 2, min: 1_024, max: 2 ** 31 },
  waitingMax: { default: 100_000, min: 1, max: 10_000_000 },
  // AMQP's count has 16 bits, and 0 would be without a bound.
  prefetch: { default: 5_000, min: 1, max: 65_535 },
  consumerTimeoutMs: { default: 30 * 60_000, min: 1_000, max: 365 * 86_400_000 },
} as const

/** The smallest window that is found, in messages. */
const confirmWindowMin = 32

const optionNames = ['url', 'tls', 'confirmWindow', ...Object.keys(numberBounds)]

/** Throws 'option-invalid' and 'option-unknown'. */
export function resolveOptions(options: RabbitmqQueueOptions): ResolvedOptions {
  checkNames('rabbitmqQueue', options, optionNames)
  const { url = 'amqp://guest:guest@127.0.0.1:5672', tls = {} } = options
  if (typeof url !== 'string') throw new HeadraceError('option-invalid', 'The url of RabbitMQ must be a string.')
  const target = new BrokerTarget(url)
  if (target.isTlsUnspecified && Object.values(tls ?? {}).some((value) => value !== undefined))
    throw new HeadraceError(
      'option-invalid',
      'rabbitmqQueue has the option tls, but its url does not enable TLS. Begin the url with amqps://, or end it with ?sslmode=disable for plain text.',
    )
  const heartbeatSeconds = options.heartbeatSeconds ?? target.heartbeatSeconds
  const { confirmWindowMax, ...checked } = checkBounds(numberBounds, { ...options, heartbeatSeconds })
  const { confirmWindow: fixed } = options
  if (fixed !== undefined) checkBounds({ confirmWindow: numberBounds.confirmWindowMax }, { confirmWindow: fixed })
  const confirmWindow =
    fixed === undefined ? { min: Math.min(confirmWindowMin, confirmWindowMax), max: confirmWindowMax } : { min: fixed, max: fixed }
  return Object.freeze({ ...checked, confirmWindow, target, tls })
}

function decodeUrlPart(text: string): string {
  try {
    return decodeURIComponent(text)
  } catch {
    throw new HeadraceError(
      'option-invalid',
      'The url of RabbitMQ has a % that is not followed by two hexadecimal digits: write it as %25.',
    )
  }
}
