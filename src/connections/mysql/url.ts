/** Converts the URL of a MySQL or MariaDB server to `mysql2` options. Every URL that reaches `mysql2` goes through this module. */
import { connect, isIP, type Socket } from 'node:net'
import type { ConnectionOptions, SslOptions } from 'mysql2/promise'
import { tlsOptions } from '../tls.ts'
import { parseServerUrl } from '../url.ts'
import { escapeMistake, urlMistake } from '../../std/net/url-mistakes.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { MysqlDriver } from './driver.ts'

export interface MysqlTarget {
  /** The host, port, database name and socket, without credentials. */
  readonly address: string
  /** Reads the TLS certificates, and throws 'engine-refused' if they are unusable. */
  options(driver: MysqlDriver): ConnectionOptions
}

const dialect = {
  parameters:
    `allowPublicKeyRetrieval bigNumberStrings charset charsetNumber compress connectAttributes connectTimeout connectionLimit database
    dateStrings debug decimalNumbers disableEval enableCleartextPlugin enableKeepAlive flags gracefulEnd host idleTimeout insecureAuth
    jsonStrings keepAliveInitialDelay localAddress maxIdle maxPreparedStatements multipleStatements namedPlaceholders nestTables password
    password1 password2 password3 passwordSha1 port queueLimit resetOnRelease rowsAsArray socketPath stringifyObjects supportBigNumbers
    timezone trace typeCast user waitForConnections maxAllowedPacket serverPublicKey`.split(/\s+/),
  profiles: ['Amazon RDS'],
}

/**
 * After a restart, MySQL requests the full password. Without TLS, the client encrypts the password with a public key
 * from the server, and a man in the middle could substitute another key. `mysql2` therefore
 * refuses this login unless this option is set. Headrace sets the option for loopback addresses, where there can be no
 * man in the middle.
 */
const keyRetrieval = 'allowPublicKeyRetrieval'

/** Servers behind different sockets all have the host localhost, so only this end of their addresses tells them apart. */
export const socketSuffix = (socketPath: string | undefined): string => (socketPath ? `?socketPath=${socketPath}` : '')

/** `server` is the name of the database in error messages. Throws 'option-invalid' or 'option-unknown'. */
export function mysqlTarget(server: string, input: string): MysqlTarget {
  const refuse = (reason: string): HeadraceError =>
    new HeadraceError('option-invalid', `The url of ${server} ${reason}: write mysql://user:password@host:port/database.`)
  const mistake = urlMistake(input) ?? escapeMistake(input)
  if (mistake !== null) throw refuse(mistake)
  const { protocol, username, hostname, port: urlPort, pathname } = new URL(input.trim())
  if (protocol !== 'mysql:' && protocol !== 'mariadb:') throw refuse(`must start with mysql:// or mariadb://, not ${protocol}//`)
  if (hostname === '') throw refuse('has no host (with socketPath, the host is localhost)')
  if (pathname.length < 2) throw refuse('has no database')
  // Prisma's name for the path of a socket is `socket`.
  const withSocket = hostname === 'localhost' ? input.replace(/([?&])socket=\(?([^&)]+)\)?/, '$1socketPath=$2') : input
  const { url, parameters, tls } = parseServerUrl(server, withSocket, dialect)
  const uri = url.replace(/^mariadb:/, 'mysql:')
  // `mysql2` ignores an account in the parameters, even if the URL has no other account.
  const account = Object.fromEntries(username === '' ? [...parameters].filter(([name]) => name === 'user' || name === 'password') : [])
  const [host, port] = [hostname.replace(/^\[|\]$/g, ''), Number(urlPort || 3306)]
  const isOnThisMachine = host === 'localhost' || host === '::1' || (isIP(host) === 4 && host.startsWith('127.'))
  return {
    address: `${hostname}:${port}${pathname}${socketSuffix(parameters.get('socketPath'))}`,
    options(driver) {
      if (!tls)
        return {
          uri,
          ...account,
          ...(isOnThisMachine && !parameters.has(keyRetrieval) && keyRetrieval in settingsOf(driver, {}) ? { [keyRetrieval]: true } : {}),
        }
      const authorities = tls.profile === undefined ? {} : (settingsOf(driver, { ssl: tls.profile }).ssl as SslOptions)
      // `mysql2` does not verify the host name in the certificate unless `verifyIdentity` is set.
      const ssl = tlsOptions(server, tls, { ...authorities, verifyIdentity: tls.check === 'name' }) as SslOptions
      return { uri, ...account, ssl, ...(isIP(host) === 0 || parameters.has('socketPath') ? {} : { stream: () => socketTo(host, port) }) }
    },
  }
}

/** Adds the password from MYSQL_PWD to a URL without one, as MySQL's own tools do. `mysql2` does not read this variable. */
export function withMysqlPassword(input: string): string {
  if (urlMistake(input) !== null) return input
  const url = new URL(input.trim())
  const password = process.env['MYSQL_PWD'] ?? ''
  if (url.password !== '' || password === '') return input
  url.password = encodeURIComponent(password)
  return url.href
}

/**
 * Opens a socket whose `_host` is the IP address, so that the certificate is verified against that address. `mysql2`
 * passes no server name to TLS for an IP address. Node.js then uses the socket's `_host`, which it sets only for host
 * names, and otherwise falls back to 'localhost'.
 */
function socketTo(host: string, port: number): Socket {
  return Object.assign(connect({ host, port, noDelay: true, keepAlive: true }), { _host: host })
}

/**
 * Returns the settings that `mysql2` derives from these options, including its defaults. `mysql2` exposes them only
 * through a pool's configuration, so this creates a pool that never connects.
 */
function settingsOf(driver: MysqlDriver, options: ConnectionOptions): ConnectionOptions {
  const { pool } = driver.createPool(options)
  return (pool as unknown as { config: { connectionConfig: ConnectionOptions } }).config.connectionConfig
}
