/** The old way to name a Memcached server. */
import { renameOldOptionsWithWarning } from '../../std/options/deprecation.ts'

export interface OldMemcachedOptions {
  /** @deprecated Use `url`: `memcached://host:port`. */
  readonly server?: string | undefined
}

export function withoutServer<Options extends OldMemcachedOptions>(options: Options): Options {
  const asUrl = options.server === undefined ? options : { ...options, server: `memcached://${options.server}` }
  return renameOldOptionsWithWarning('of memcachedCache', asUrl, { server: { now: 'url' } })
}
