/** Translates the error replies of a Redis server into Headrace errors that contain no secrets. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown-values.ts'

/** Returns null if `error` is not an error reply. `server` names the server in the message. */
export function redisRefusal(server: string, operation: string, error: unknown): HeadraceError | null {
  const message = errorMessage(error)
  if (/^(WRONGPASS|NOAUTH|ERR invalid password|ERR AUTH|ERR Client sent AUTH)/.test(message)) {
    return new HeadraceError('engine-refused', `${server} refused the user or password while ${operation}. Correct them in its url.`)
  }
  if (/^(NOPERM|ERR unknown command|ERR This instance has)|The user executing the script|ACL failure in script/.test(message)) {
    return new HeadraceError(
      'engine-refused',
      `${server} denied permission for ${operation}: ${firstLine(message)} The user needs +eval +evalsha, each command in the scripts, and access to the keys and channels. docs/engines/redis.md lists the permissions.`,
    )
  }
  if (isReadOnly(message))
    return new HeadraceError(
      'engine-unavailable',
      `${server} is a read-only replica: ${operation} needs the primary. Unless a failover is in progress, correct its url.`,
    )
  if (/^(MOVED|ASK) /.test(message))
    return new HeadraceError(
      'engine-refused',
      `${server} is one node of a cluster, and ${operation} needs another node. Pass client: new Cluster([{ host, port }]) of ioredis instead.`,
    )
  if (message.startsWith('MISCONF'))
    return new HeadraceError(
      'engine-refused',
      `${server} refuses writes because it cannot save to its disk. Free up disk space, or correct its settings.`,
    )
  if (/(^|-)OOM /.test(message))
    return new HeadraceError(
      'engine-refused',
      `${server} is full while ${operation}: raise its maxmemory, or delete keys. If it holds locks, keep its policy at noeviction: an evicted lock can be granted to a second holder.`,
    )
  if (message.startsWith('CROSSSLOT'))
    return new HeadraceError('engine-failed', `${server} is a cluster, and ${operation} touched keys of several slots.`)
  if (/^(LOADING|BUSY|CLUSTERDOWN|TRYAGAIN|NOREPLICAS|UNBLOCKED)/.test(message)) {
    return new HeadraceError('engine-unavailable', `${server} is not ready for ${operation}: ${firstLine(message)}`)
  }
  if (fieldOf(error, 'name') === 'ReplyError')
    return new HeadraceError('engine-failed', `${server} returned an error while ${operation}: ${firstLine(message)}`)
  return null
}

/** Only a replica sends these errors. Redis 6 puts the location in a script before them, so they may not start the message. */
export const isReadOnly = (message: string): boolean => /(^|-)(READONLY|MASTERDOWN) /.test(message)

export function firstLine(message: string): string {
  const line = (message.split('\n')[0] ?? '').trim().slice(0, 200)
  return /[.!?]$/.test(line) ? line : `${line}.`
}
