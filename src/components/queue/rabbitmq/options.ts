/**
 * Defines the options of `rabbitmqQueue(…)`, which are validated when the engine is created. Also parses the broker's
 * URL into an object that can be printed without revealing the password.
 */
import type { ConnectionOptions } from 'node:tls'
import { inspect } from 'node:util'
import { type Tls, tlsOptions } from '../../../connections/tls.ts'
import { parseServerUrl } from '../../../connections/url.ts'
import { checkBounds, checkNames } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { WindowBounds } from './publishing/confirm-window.ts'

export interface RabbitmqQueueOptions {
  /** The URL of the broker: `amqp://user:password@host:port/vhost`, or `amqps://` for TLS. Default: amqp://guest:guest@127.0.0.1:5672 */
  readonly url?: string | undefined
  /** Certificates and other `tls.connect` options for `amqps://`. They override the TLS settings in the URL. */
  readonly tls?: ConnectionOptions | undefined
  /** The timeout for one call, including any reconnection, in milliseconds. Default: 10000. */
  readonly timeoutMs?: number | undefined
  /** The timeout for one connection attempt, in milliseconds. Default: 5000. */
  readonly connectTimeoutMs?: number | undefined
  /**
   * How long a connection may be without traffic before either side closes it, in seconds. A process that is blocked
   * for longer loses its connection and reconnects. A dead process keeps its partitions for up to twice this time.
   * Default: 30.
   */
  readonly heartbeatSeconds?: number | undefined
  /**
   * A fixed limit on the number of messages that are published but not yet confirmed. By default, the limit adapts to
   * the rate at which the broker confirms messages, up to `confirmWindowMax`.
   */
  readonly confirmWindow?: number | undefined
  /** The upper bound for the adaptive limit on published but unconfirmed messages. Default: 4096. */
  readonly confirmWindowMax?: number | undefined
  /** The maximum total size of the messages that are published but not yet confirmed, in bytes. Default: 16777216. */
  readonly confirmWindowBytes?: number | undefined
  /**
   * The maximum number of messages that may wait for space in the confirm window. Further messages are refused with
   * 'overloaded'. Default: 100000.
   */
  readonly waitingMax?: number | undefined
  /**
   * The maximum number of unacknowledged messages that the consumer of a partition holds. AMQP has no such limit in
   * bytes, so you should also limit the size of your messages. Default: 5000.
   */
  readonly prefetch?: number | undefined
  /**
   * The broker's `consumer_timeout` setting, in milliseconds. Clients cannot query this setting. Messages that wait in
   * a consumer are fetched again before the timeout expires. Default: 1800000.
   */
  readonly consumerTimeoutMs?: number | undefined
}

export interface ResolvedOptions {
  readonly target: BrokerTarget
  readonly tls: ConnectionOptions
  readonly timeoutMs: number
  readonly connectTimeoutMs: number
  readonly heartbeatSeconds: number
  /** `min` equals `max` if the window has a fixed size. */
  readonly confirmWindow: WindowBounds
  readonly confirmWindowBytes: number
  readonly waitingMax: number
  readonly prefetch: number
  readonly consumerTimeoutMs: number
}

/** The address of a broker and the credentials for it. Printing this object does not reveal the password. */
export class BrokerTarget {
  readonly protocol: 'amqp' | 'amqps'
  readonly hostname: string
  readonly port: number
  readonly username: string
  readonly vhost: string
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

  /** The password. Pass it only to the AMQP client. */
  get password(): string {
    return this.#password
  }

  get isTlsUnspecified(): boolean {
    return this.#tls === undefined
  }

  /** Returns the TLS options from the URL, with the current contents of its certificate files. Throws 'engine-refused'. */
  tlsOptions(): ConnectionOptions {
    return this.#tls ? tlsOptions('RabbitMQ', this.#tls, {}) : {}
  }

  /** The host, port and vhost, for use in error messages and warnings. */
  get address(): string {
    return `${this.hostname}:${this.port}${this.vhost === '/' ? '' : `/${this.vhost}`}`
  }

  /** Returns the first line of a text with the password masked, in case the AMQP client or the broker included it. */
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
  // AMQP's prefetch count is a 16-bit number, and 0 would mean unlimited.
  prefetch: { default: 5_000, min: 1, max: 65_535 },
  consumerTimeoutMs: { default: 30 * 60_000, min: 1_000, max: 365 * 86_400_000 },
} as const

const confirmWindowMin = 32

const optionNames = ['url', 'tls', 'confirmWindow', ...Object.keys(numberBounds)]

/** Throws 'option-invalid' or 'option-unknown'. */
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
