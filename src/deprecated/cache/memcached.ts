/** Supports the deprecated `server` option, which specifies the address of a Memcached server. */
import { renameOldOptionsWithWarning } from '../../std/options/deprecation.ts'

export interface OldMemcachedOptions {
  /** @deprecated Use `url`, in the form `memcached://host:port`. */
  readonly server?: string | undefined
}

export function withoutServer<Options extends OldMemcachedOptions>(options: Options): Options {
  const asUrl = options.server === undefined ? options : { ...options, server: `memcached://${options.server}` }
  return renameOldOptionsWithWarning('of memcachedCache', asUrl, { server: { now: 'url' } })
}
