/** Reads the JSON bodies of the operators' routes. */
import type { FastifyInstance } from 'fastify'
import { HeadraceError } from '../../std/errors/errors.ts'
import { decodeUtf8, parseJson } from '../../std/json/parse-json.ts'

/** Makes the routes of an encapsulated Fastify instance accept only JSON, and receive it as text. */
export function receiveJsonAsText(fastify: FastifyInstance, bodyLimit: number): void {
  fastify.removeAllContentTypeParsers()
  const decode = async (_request: unknown, body: Buffer): Promise<string> => decodeUtf8(body, 'The body')
  fastify.addContentTypeParser('application/json', { parseAs: 'buffer', bodyLimit }, decode)
}

/** Throws 'body-missing' if the request has no body. */
export function parseJsonBody(body: string | undefined): unknown {
  if (body === undefined) throw new HeadraceError('body-missing')
  return parseJson(body, 'The body')
}
