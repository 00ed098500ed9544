/** Parses the URL that lists the RocketMQ proxies, such as `rocketmq://key:secret@host:8081,other:8081?sslmode=verify-full`. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { type Address, parseAddress } from '../../std/net/address.ts'
import type { Tls } from '../tls.ts'
import { hasUnescapedPassword, parseServerUrl } from '../url.ts'

export interface RocketmqUrl {
  readonly proxies: readonly Address[]
  readonly login: { readonly accessKey: string; readonly secret: string } | undefined
  readonly tls: Tls | undefined
  /** The values of the `extraParameters` that are present in the URL. */
  readonly parameters: ReadonlyMap<string, string>
}

const defaultPort = 8081

const invalid = (reason: string): HeadraceError => new HeadraceError('option-invalid', `The url of RocketMQ ${reason}.`)

/** Throws 'option-invalid' or 'option-unknown', with a message that never quotes the URL. */
export function rocketmqUrl(input: unknown, extraParameters: readonly string[]): RocketmqUrl {
  if (typeof input !== 'string' || !/^\s*rocketmq:\/\//i.test(input)) throw invalid('must have the form rocketmq://host:8081,other:8081')
  if (hasUnescapedPassword(input)) throw invalid('has ? or # before its @: in a secret, write %3F and %23')
  const { url, parameters, tls } = parseServerUrl('RocketMQ', input, { parameters: extraParameters })
  const [, login, hosts = ''] = /^rocketmq:\/\/(?:([^?]*)@)?([^?]*?)\/?(?:\?|$)/is.exec(url) ?? []
  return { proxies: hosts.split(',').map(proxyOf), login: loginOf(login), tls: tls || undefined, parameters }
}

function proxyOf(text: string): Address {
  const proxy = parseAddress(text.trim(), defaultPort)
  if (proxy === null) throw invalid('must list its proxies as host:port, separated by commas, and have no path')
  return proxy
}

function loginOf(text: string | undefined): RocketmqUrl['login'] {
  if (text === undefined) return undefined
  const [accessKey, secret] = (/^([^:]+):(.+)$/s.exec(text) ?? []).slice(1).map(unescaped)
  if (accessKey === undefined || secret === undefined) throw invalid('needs both an access key and its secret: rocketmq://key:secret@host')
  // The access key is sent in an HTTP header whose fields are separated by commas.
  if (/[^!-~]|,/.test(accessKey)) throw invalid('has an access key with a comma, a space or a character outside of ASCII')
  return { accessKey, secret }
}

function unescaped(text: string): string {
  try {
    return decodeURIComponent(text)
  } catch {
    throw invalid('has a % in its access key or secret that does not start an escape sequence: write %25')
  }
}
