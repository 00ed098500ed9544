/**
 * Parses the URL of an etcd cluster, such as `etcd://user:password@host:port,host:port?sslmode=require`. Error messages
 * never quote any part of the URL.
 */
import { unescape as decoded } from 'node:querystring'
import type { ConnectionOptions } from 'node:tls'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type Address, parseAddress, formatAddress } from '../../std/net/address.ts'
import { serverName, tlsOptions } from '../tls.ts'
import { parseServerUrl } from '../url.ts'

const defaultPort = 2379
const membersMax = 16

export interface Member extends Address {
  /** As written in the URL, always including the port. */
  readonly address: string
  /** Null for an unencrypted connection. */
  readonly tls: ConnectionOptions | null
}

export interface Cluster {
  readonly members: readonly Member[]
  readonly account: { readonly user: string; readonly password: string } | null
}

const invalid = (reason: string): HeadraceError =>
  new HeadraceError('option-invalid', `The url of etcd ${reason}: write etcd://user:password@host:port,host:port.`, {
    details: { option: 'url' },
  })

/**
 * Does not use `URL`, which accepts only one host. Throws 'option-invalid' or 'option-unknown', or 'engine-refused' if
 * the TLS files are unusable.
 */
export function parseUrl(input: unknown): Cluster {
  if (typeof input !== 'string' || !/^\s*etcd:\/\//i.test(input)) throw invalid('must start with etcd://, also for TLS (?sslmode=require)')
  // If a password contains a #, the text before the # would be parsed as the address, and would appear in error messages.
  if (input.includes('#')) throw invalid('has a # (in a password, encode # as %23)')
  const { url, tls } = parseServerUrl('etcd', input, { parameters: [] })
  const [, login, addresses = ''] = /^etcd:\/\/(?:(.*)@)?(.*?)\/?$/is.exec(url) ?? []
  const members = addresses.split(',').map((raw): Member => {
    const found = parseAddress(raw, defaultPort)
    if (found === null) throw invalid('has a member that is not a host and a port, or has a path')
    const { host, port } = found
    const secure = tls ? tlsOptions('etcd', tls, { host, port, ...serverName(host), ALPNProtocols: ['h2'] }) : null
    return { host, port, address: formatAddress(found), tls: secure }
  })
  if (members.length > membersMax) throw invalid(`has more than ${membersMax} members`)
  if (login === undefined) return { members, account: null }
  const [user = '', ...password] = login.split(':')
  if (user === '' || password.length === 0) throw invalid('needs both a user and a password, or neither')
  return { members, account: { user: decoded(user), password: decoded(password.join(':')) } }
}
