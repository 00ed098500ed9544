/** Parses the URL of a Kafka cluster, such as `kafka://user:password@host:9092,other:9092?mechanism=scram-sha-512&sslmode=verify-full`. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { type Address, parseAddress } from '../../std/net/address.ts'
import type { Tls } from '../tls.ts'
import { hasUnescapedPassword, parseServerUrl } from '../url.ts'

export type Broker = Address

const mechanisms = ['PLAIN', 'SCRAM-SHA-256', 'SCRAM-SHA-512'] as const

export interface KafkaUrl {
  readonly brokers: readonly Broker[]
  readonly sasl: { readonly mechanism: (typeof mechanisms)[number]; readonly username: string; readonly password: string } | undefined
  readonly tls: Tls | undefined
  /** The values of `mechanism` and of `extraParameters`, if the URL sets them. */
  readonly parameters: ReadonlyMap<string, string>
}

const defaultPort = 9092

const invalid = (reason: string): HeadraceError => new HeadraceError('option-invalid', `The url of Kafka ${reason}.`)

/** Throws 'option-invalid' or 'option-unknown', with a message that never quotes the URL. */
export function kafkaUrl(input: unknown, extraParameters: readonly string[], hasOauth = false): KafkaUrl {
  if (typeof input !== 'string' || !/^\s*kafka:\/\//i.test(input)) throw invalid('must have the form kafka://host:9092,other:9092')
  const { url, parameters, tls } = parseServerUrl('Kafka', input, { parameters: ['mechanism', ...extraParameters] })
  if (hasUnescapedPassword(input)) throw invalid('has ? or # before its @: in a password, write %3F and %23')
  const [, login, hosts = ''] = /^kafka:\/\/(?:([^?]*)@)?([^?]*?)\/?(?:\?|$)/is.exec(url) ?? []
  const mechanism = parameters.get('mechanism')
  const namesOauth = mechanism?.toLowerCase() === 'oauthbearer'
  if (namesOauth && !hasOauth) throw invalid('cannot supply an OAuth token: write queue: kafkaLog({ url, oauth: { token } }) in the app')
  const sasl = saslOf(login, namesOauth ? undefined : mechanism)
  if (hasOauth && sasl !== undefined) throw invalid('has a user, although the option oauth is set: remove one of them')
  return { brokers: hosts.split(',').map(brokerOf), sasl, tls: tls || undefined, parameters }
}

function brokerOf(text: string): Broker {
  if (/^[^/]+\/[^/]/.test(text)) throw invalid('has a path: specify topics with ?topics=one,other')
  const broker = parseAddress(text.trim(), defaultPort)
  if (broker === null) throw invalid('must list its brokers as host:port, separated by commas')
  return broker
}

function saslOf(login: string | undefined, named: string | undefined): KafkaUrl['sasl'] {
  const mechanism = mechanisms.find((each) => each === (named ?? 'plain').toUpperCase().replaceAll('_', '-'))
  if (mechanism === undefined) throw invalid(`has an unknown mechanism: write one of ${mechanisms.join(', ').toLowerCase()}`)
  if (login === undefined && named === undefined) return undefined
  const [, username, password] = /^([^:]+):(.+)$/s.exec(login ?? '') ?? []
  if (username === undefined || password === undefined) throw invalid('needs both a user and a password: kafka://user:password@host')
  try {
    return { mechanism, username: decodeURIComponent(username), password: decodeURIComponent(password) }
  } catch {
    throw invalid('has a % in its user or password that does not start an escape sequence: write %25')
  }
}
