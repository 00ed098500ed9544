/** The old way to name a Memcached server. */
import { renamedWithWarning } from '../../std/options/deprecation.ts'

export interface OldMemcachedOptions {
  /** @deprecated Use `url`: `memcached://host:port`. */
  readonly server?: string | undefined
}

export function withoutServer<Options extends OldMemcachedOptions>(given: Options): Options {
  const asUrl = given.server === undefined ? given : { ...given, server: `memcached://${given.server}` }
  return renamedWithWarning('of memcachedCache', asUrl, { server: { now: 'url' } })
}
