/** Converts the URL of a Redis server to options for `ioredis`. */
import type { RedisOptions } from 'ioredis'
import { HeadraceError } from '../../std/errors/errors.ts'
import { serverName, tlsOptions } from '../tls.ts'
import { parseServerUrl } from '../url.ts'

const dialect = {
  parameters:
    `autoResendUnfulfilledCommands autoResubscribe blockingTimeout blockingTimeoutGrace clientInfoTag commandTimeout connectTimeout
    connectionName db disableClientInfo disconnectTimeout enableAutoPipelining enableOfflineQueue enableReadyCheck family host keepAlive
    keyPrefix lazyConnect maxLoadingRetryTime maxRetriesPerRequest noDelay password path port protocol readOnly replyMapping
    showFriendlyErrorStack socketTimeout stringNumbers username`.split(/\s+/),
  profiles: ['RedisCloudFixed', 'RedisCloudFlexible'],
}

/** The returned `address` contains no credentials, so it is safe to use in error messages. */
export function parseUrl(input: string): { readonly url: string; readonly address: string; readonly options: Pick<RedisOptions, 'tls'> } {
  let parsed: URL
  try {
    parsed = new URL(input)
  } catch {
    throw new HeadraceError('option-invalid', 'The url of Redis is not a URL: write redis://user:password@host:port/database.')
  }
  if (parsed.protocol !== 'redis:' && parsed.protocol !== 'rediss:') {
    throw new HeadraceError('option-invalid', `The url of Redis must start with redis:// or rediss://, not ${parsed.protocol}//.`)
  }
  const port = parsed.port === '' ? '6379' : parsed.port
  const { url, tls } = parseServerUrl('Redis', input, dialect)
  const host = parsed.hostname.replace(/^\[|\]$/g, '')
  return {
    url,
    options: tls
      ? { tls: tlsOptions('Redis', tls, { ...serverName(host), profile: tls.profile as 'RedisCloudFixed' | 'RedisCloudFlexible' }) }
      : {},
    address: `${parsed.hostname === '' ? '127.0.0.1' : parsed.hostname}:${port}${parsed.pathname === '/' ? '' : parsed.pathname}`,
  }
}
