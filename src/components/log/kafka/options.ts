/** The options of `kafkaLog`. Their types must compile without the client library. */
import type { KafkaOauth } from '../../../connections/kafka/contract.ts'
import type { Decode, Encode } from './hooks.ts'

export const compressions = ['none', 'gzip', 'snappy', 'lz4', 'zstd'] as const
export type Compression = (typeof compressions)[number]

export interface KafkaLogOptions {
  /**
   * The URL of the brokers, such as `kafka://user:password@host:9092,other:9092`. It accepts the TLS parameters,
   * `mechanism`, `topics`, `start`, `group`, `passGap`, `compression` and `clientId`.
   */
  readonly url: string | undefined
  /**
   * The topics that commands are read from. If an entry has `command`, every message in that topic is treated as that
   * command and needs no `type` header. In the URL, write `topics=shop.commands,orders:order.buy`. Default:
   * `<app>.commands`.
   */
  readonly topics?: readonly (string | { readonly name: string; readonly command: string })[] | undefined
  /**
   * Where to start in a topic that the app has never read: 'earliest', 'latest', a time, or 'group:NAME' for the offsets
   * of a consumer group. Default: 'earliest'.
   */
  readonly start?: 'earliest' | 'latest' | `group:${string}` | Date | (string & {}) | undefined
  /** The consumer group under which Kafka's tools show the app's lag, or 'none'. Default: `headrace-<app>`. */
  readonly group?: string | undefined
  /**
   * Resumes reading after a 'log-gap' error, without the commands that the error reports as missing. Use the value from
   * the error message. Separate several values with commas.
   */
  readonly passGap?: string | undefined
  /** The compression of events. Default: 'none'. */
  readonly compression?: Compression | undefined
  /** The `client.id`, by which brokers apply quotas. Default: `headrace-<app>`. */
  readonly clientId?: string | undefined
  /** Logs in with SASL OAUTHBEARER instead of a password. */
  readonly oauth?: KafkaOauth | undefined
  /**
   * Converts the body of a message to the input of its command, which must be a JSON value.
   *
   * ```ts
   * decode: (body) => schemaRegistry.decode(body),
   * ```
   *
   * If it throws, the partition waits and the call is retried. If it returns undefined, the message becomes a dead event.
   */
  readonly decode?: Decode | undefined
  /**
   * Converts an event to the body of its message.
   *
   * ```ts
   * encode: (message, { topic }) => schemaRegistry.encode(topic, message),
   * ```
   *
   * If it throws, the topic waits and the call is retried. If it returns undefined, the event becomes a dead event.
   */
  readonly encode?: Encode | undefined
  /** The longest wait for one response from a broker, in milliseconds. Default: 10,000. */
  readonly timeoutMs?: number | undefined
}
