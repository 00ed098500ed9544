/**
 * Who may use the admin routes. With a token: whoever sends it, and nobody else.
 * Without one: whoever sends the key of the node (`admin-key.ts`) straight from its machine.
 *
 * A loopback address proves nothing by itself: a proxy on the machine has one, and
 * so have its other users, and every page in its browser.
 */
import cluster from 'node:cluster'
import { createHash, timingSafeEqual } from 'node:crypto'
import type { FastifyInstance, FastifyRequest } from 'fastify'
import { HeadraceError } from '../std/errors/errors.ts'
import { isLoopback } from '../std/net/loopback.ts'
import { escapeForDisplay } from '../std/text/escape.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { keyFileDisplayPath, type Listener, loopbacksOf, removeAdminKey, readTrustedAdminKey, writeAdminKey } from './admin-key.ts'

export interface GuardOptions {
  /** What callers must send as a bearer token. Default: none, and only the user who runs the node is let in. */
  readonly token?: string | undefined
}

/** Characters of a token; a shorter one could be guessed. */
const tokenLengthMin = 16
/** What a proxy or a browser adds to a request. */
const proxyOrBrowserHeaders = ['forwarded', 'x-forwarded-for', 'x-real-ip', 'via', 'origin', 'sec-fetch-site']

const keyWriteFailure = 'Nobody can use /admin, since the node could not write its key'
const keyWriteRemedy = 'Start the node with an admin token, or with XDG_STATE_HOME set to a directory that its user owns.'
const noKeyMessage = `${keyWriteFailure}. ${keyWriteRemedy}`

/** Refuses with 'admin-refused' on all routes of the instance, before a body is read. Throws 'option-invalid'. */
export function guardAdminRoutes(fastify: FastifyInstance, { token }: GuardOptions): void {
  if (token !== undefined && (typeof token !== 'string' || token.length < tokenLengthMin))
    throw new HeadraceError('option-invalid', `The admin token must have at least ${tokenLengthMin} characters.`)
  const refusalOf = token === undefined ? createKeyCheck(fastify) : createTokenCheck(token)
  fastify.addHook('onRequest', async (request) => {
    const refusal = refusalOf(request)
    if (refusal !== null) throw new HeadraceError('admin-refused', refusal)
  })
}

/** What a request is told that is not let in. */
type AccessCheck = (request: FastifyRequest) => string | null

function createTokenCheck(token: string): AccessCheck {
  return (request) => (hasBearerSecret(request, token) ? null : "Send the admin token of the node, as 'Authorization: Bearer TOKEN'.")
}

/** The file is there while the server listens. A node that cannot write it serves its callers all the same. */
function createKeyCheck(fastify: FastifyInstance): AccessCheck {
  const writtenKeys = new Map<Listener, string>()
  let isClosed = false
  fastify.addHook('onListen', (done) => {
    const listeners = fastify.addresses().flatMap((each) => (typeof each === 'string' ? [] : loopbacksOf(each)))
    try {
      for (const listener of listeners) writtenKeys.set(listener, writeAdminKey(listener))
    } catch (error) {
      // The server may have no logger.
      process.emitWarning(escapeForDisplay(`${keyWriteFailure} (${errorMessage(error)}). ${keyWriteRemedy}`), {
        code: 'HEADRACE_ADMIN_KEY',
      })
    }
    done()
  })
  // While the port is still taken: afterwards the file may be that of the next node.
  fastify.addHook('preClose', (done) => {
    // Other workers may go on at this port.
    if (!cluster.isWorker) for (const [listener, key] of writtenKeys) removeAdminKey(listener, key)
    isClosed = true
    done()
  })
  return (request) => {
    if (!isLocalRequest(request))
      return 'This node has no admin token, so it accepts admin requests only from its own machine: at localhost or a loopback address, and not through a proxy or a browser. Send the request from that machine, or start the node with an admin token and send the token.'
    // Not a file that was there before: that key may have gone to whoever had the port meanwhile.
    const currentKeys = [...writtenKeys.keys()].map((listener) => ({ listener, key: readTrustedAdminKey(listener) }))
    if (currentKeys.some(({ key }) => hasBearerSecret(request, key))) return null
    const [first] = currentKeys
    if (first === undefined) return noKeyMessage
    try {
      // The file may have been cleaned away.
      for (const { listener, key } of currentKeys) if (key === null && !isClosed) writtenKeys.set(listener, writeAdminKey(listener))
    } catch {
      return noKeyMessage
    }
    return `Send 'Authorization: Bearer KEY'. The user who runs the node has the key in ${keyFileDisplayPath(first.listener)}.`
  }
}

function hasBearerSecret({ headers }: FastifyRequest, secret: string | null): boolean {
  const sent = /^bearer +(.*)$/i.exec(headers.authorization ?? '')?.[1] ?? ''
  return secret !== null && timingSafeEqual(digest(sent), digest(secret))
}

function digest(text: string): Buffer {
  return createHash('sha256').update(text).digest()
}

function isLocalRequest({ headers, socket }: FastifyRequest): boolean {
  // Anybody can let a name of theirs point to a loopback address.
  const host = /^(?:\[(.+)\]|([^:]+))(?::\d*)?$/.exec(headers.host ?? '')
  const name = (host?.[1] ?? host?.[2] ?? '').toLowerCase()
  return (
    isLoopback(socket.remoteAddress ?? '') &&
    (name === 'localhost' || isLoopback(name)) &&
    proxyOrBrowserHeaders.every((field) => headers[field] === undefined)
  )
}
