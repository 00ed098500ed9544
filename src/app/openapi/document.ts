/**
 * Builds the OpenAPI 3.1 description that GET /openapi.json returns.
 *
 * Input schemas are converted with the Standard JSON Schema extension (`schema['~standard'].jsonSchema`). If the schema
 * library lacks this extension, or cannot express a schema in JSON Schema, the description allows any input.
 */
import type { StandardJSONSchemaV1, StandardSchemaV1 } from '@standard-schema/spec'
import { publicQueriesOf } from '../query-access.ts'
import { type ErrorCode, errorTable } from '../../std/errors/error-table.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'
import { type AnyCommand, isInternal } from '../command.ts'
import type { IdentifyOptions } from '../identify-caller.ts'
import { type AnyQuery, isCached, resultTtlMsDefault } from '../query.ts'
import { parameters, responseHeaders, responses, schemas } from './shared-components.ts'

export type JsonSchema = Record<string, unknown>

export function inputSchema(schema: StandardSchemaV1): JsonSchema {
  const standard = schema['~standard'] as StandardSchemaV1.Props & Partial<StandardJSONSchemaV1.Props>
  try {
    const { $schema: _dialect, ...described } = standard.jsonSchema?.input({ target: 'draft-2020-12' }) ?? {}
    return described
  } catch {
    return {}
  }
}

/** Rewrites a schema's internal `$ref` pointers, so that they still resolve when the schema is embedded at `basePath`. */
function rebaseRefs(schema: JsonSchema, basePath: string): JsonSchema {
  const rebase = (value: unknown): unknown => {
    if (Array.isArray(value)) return value.map(rebase)
    if (typeof value !== 'object' || value === null) return value
    return Object.fromEntries(
      Object.entries(value).map(([key, child]) => [
        key,
        key === '$ref' && typeof child === 'string' && (child === '#' || child.startsWith('#/'))
          ? `${basePath}${child.slice(1)}`
          : rebase(child),
      ]),
    )
  }
  return rebase(schema) as JsonSchema
}

const ref = (kind: 'schemas' | 'parameters' | 'headers' | 'responses', name: string): JsonSchema => ({
  $ref: `#/components/${kind}/${name}`,
})

function rateHeaders(codes: readonly ErrorCode[]): JsonSchema {
  return codes.includes('rate-limited')
    ? { 'RateLimit-Policy': ref('headers', 'RateLimitPolicy'), RateLimit: ref('headers', 'RateLimit') }
    : {}
}

function problemResponses(...codes: readonly ErrorCode[]): Record<string, JsonSchema> {
  const byStatus = new Map<number, ErrorCode[]>()
  for (const code of codes) byStatus.set(errorTable[code].status, [...(byStatus.get(errorTable[code].status) ?? []), code])
  return Object.fromEntries(
    [...byStatus].map(([status, statusCodes]) => [
      String(status),
      {
        description: statusCodes.map((code) => `\`${code}\`: ${errorTable[code].title}.`).join(' '),
        ...(status === 429 || status === 503
          ? { headers: { 'Retry-After': ref('headers', 'RetryAfter'), ...rateHeaders(statusCodes) } }
          : {}),
        content: { 'application/problem+json': { schema: ref('schemas', 'Problem') } },
      },
    ]),
  )
}

const asJson = (schema: unknown) => ({ content: { 'application/json': { schema } } })

/** Describes the URL parameters for a query's input schema. They must match what `edge/routes/query-input.ts` parses. */
function queryParameters(schema: Readonly<Record<string, unknown>>): object[] {
  const { properties, required } = schema
  if (typeof properties !== 'object' || properties === null)
    return schema['type'] === undefined || schema['type'] === 'object'
      ? []
      : [{ name: '$input', in: 'query', required: false, description: 'The whole input, as JSON.', ...asJson(schema) }]
  const fields = Object.entries(properties).map(([name, fieldSchema]: [string, unknown]) => {
    const type = fieldOf(fieldSchema, 'type')
    return { name, of: fieldSchema, type, memberType: type === 'array' ? fieldOf(fieldOf(fieldSchema, 'items'), 'type') : type }
  })
  const nameListParameter = (name: string, description: string, matching: typeof fields): object[] => {
    const names = { type: 'array', items: { type: 'string', enum: matching.map((field) => field.name) } }
    return matching.length === 0 ? [] : [{ name, in: 'query', required: false, description, explode: false, schema: names }]
  }
  return [
    ...fields.map(({ name, of: fieldSchema, type }) => ({
      name,
      in: 'query',
      required: Array.isArray(required) && required.includes(name),
      ...(type === 'object' ? asJson(fieldSchema) : { schema: fieldSchema }),
    })),
    ...nameListParameter(
      '$json',
      'The parameters whose values are JSON, such as numbers. All other parameters are strings. A parameter that is listed here but not sent is null.',
      fields.filter(({ memberType }) => memberType !== 'string'),
    ),
    ...nameListParameter(
      '$list',
      'The parameters that are lists, even if they are sent only once or not at all.',
      fields.filter(({ type }) => type === 'array' || type === undefined),
    ),
  ]
}

interface RouteSecurity {
  /** Each identifying header is a separate alternative, because only the app knows which combination it requires. */
  readonly security: { readonly security?: readonly JsonSchema[] }
  readonly codes: readonly ErrorCode[]
}

function routeSecurityOf({ identify }: DescribedApp): RouteSecurity {
  if (identify === null) return { security: {}, codes: [] }
  return {
    security: { security: identify.headers.map((name) => ({ [name]: [] })) },
    codes: ['caller-unknown', 'caller-refused', 'identify-failed'],
  }
}

/** The list of rejection codes is incomplete, because the codes of `reject()` are known only at compile time. */
function outcomeResponse(rejections: readonly string[]): JsonSchema {
  if (rejections.length === 0) return ref('responses', 'Outcome')
  const codes = rejections.map((code) => `\`${code}\``).join(', ')
  const description = `${responses.shared.Outcome.description} Rejection codes include: ${codes}.`
  return { ...ref('responses', 'Outcome'), description }
}

function commandPath(command: AnyCommand, { security, codes }: RouteSecurity): JsonSchema {
  const input = `${command.name}.input`
  const failed = responses.failed
  const rejections = [...new Set(Object.values(command.options.constraints ?? {}))]
  return {
    post: {
      operationId: command.name,
      summary: command.options.summary ?? `Submit the command ${command.name}`,
      tags: ['commands'],
      ...security,
      ...(rejections.length === 0 ? {} : { 'x-headrace-rejections': rejections }),
      parameters: [ref('parameters', 'IdempotencyKey'), ref('parameters', 'Prefer')],
      requestBody: {
        required: true,
        content: {
          'application/json': { schema: ref('schemas', input) },
          'application/x-ndjson': { schema: ref('schemas', `${command.name}.line`) },
        },
      },
      responses: {
        200: outcomeResponse(rejections),
        202: ref('responses', 'Pending'),
        ...problemResponses(
          'body-not-json',
          'body-too-deep',
          'body-forbidden-key',
          'body-missing',
          'input-invalid',
          'id-missing',
          'id-invalid',
          'key-invalid',
          'request-timeout',
          'body-too-large',
          'media-type-unsupported',
          'id-reused',
          'headers-too-large',
          'overloaded',
          'rate-limited',
          'streams-full',
          'connections-full',
          'queue-full',
          'queue-slow',
          'key-blocked',
          'stopping',
          'not-ready',
          'storage-failed',
          'outcome-unknown',
          ...codes,
        ),
        500: failed,
      },
    },
  }
}

function lineSchema(command: AnyCommand): JsonSchema {
  return {
    type: 'object',
    description:
      'One line of a bulk request. The response has one line per request line, in the same order: the outcome document, a pending document, or a problem document with `line`.',
    required: ['id', 'input'],
    properties: {
      id: { type: 'string', minLength: 1, maxLength: 128, pattern: '^[\\x21-\\x7e]+$' },
      input: ref('schemas', `${command.name}.input`),
    },
  }
}

const queryResponse = { description: 'The query result.', content: { 'application/json': { schema: {} } } }
const watchableResponse = {
  description: 'The query result. With `Accept: text/event-stream`, the result is sent as an event, and again whenever it changes.',
  content: { ...queryResponse.content, 'text/event-stream': { schema: { type: 'string' } } },
}

function queryPath(query: AnyQuery, { security, codes }: RouteSecurity): JsonSchema {
  const schema = rebaseRefs(inputSchema(query.definition.input), `#/components/schemas/${query.name}.input`)
  return {
    get: {
      operationId: query.name,
      summary: query.definition.summary ?? `Run the query ${query.name}`,
      tags: ['queries'],
      ...security,
      // Publish the cache TTL for tools that compare the observed caching with the expected caching, such as `headrace load`.
      ...(!isCached(query) ? {} : { 'x-headrace-cache': { ttlMs: query.definition.ttlMs ?? resultTtlMsDefault } }),
      parameters: queryParameters(schema),
      responses: {
        200: !isCached(query) ? queryResponse : watchableResponse,
        ...problemResponses(
          'input-invalid',
          'parameter-invalid',
          'body-not-json',
          'body-too-deep',
          'body-forbidden-key',
          'headers-too-large',
          'query-rejected',
          'overloaded',
          'query-failed',
          'not-ready',
          'query-timeout',
          ...(!isCached(query) ? (['query-not-watchable'] as const) : []),
          ...codes,
        ),
      },
    },
  }
}

const outcomePath = ({ security, codes }: RouteSecurity): JsonSchema => ({
  get: {
    operationId: 'getOutcome',
    summary:
      'The outcome of a command. With `Accept: text/event-stream`, the server waits for the outcome and sends it as the event `outcome`.',
    tags: ['outcomes'],
    ...security,
    parameters: [
      { name: 'command', in: 'path', required: true, schema: { type: 'string' } },
      { name: 'id', in: 'path', required: true, description: 'The Idempotency-Key, percent-encoded.', schema: { type: 'string' } },
      {
        name: 'routingValue',
        in: 'query',
        description: "In an app with partitions, the value of the command's `partitionBy` field. Without it, every partition is asked.",
        schema: { type: 'string', minLength: 1 },
      },
      {
        name: 'probe',
        in: 'query',
        description:
          'With any value, asks whether to keep waiting for the command at this node. A node that is not ready responds with 503.',
        schema: { type: 'string' },
      },
    ],
    responses: {
      200: ref('responses', 'StoredOutcome'),
      202: ref('responses', 'Pending'),
      204: { description: 'Only with `probe`: the node is serving commands.' },
      ...problemResponses('id-invalid', 'outcome-missing', 'streams-full', 'stopping', ...codes),
    },
  },
})

const healthRoutes = {
  '/livez': {
    get: {
      operationId: 'livez',
      summary: 'Whether the process is alive.',
      tags: ['health'],
      responses: { 200: { description: 'The process is alive.' }, ...problemResponses('not-ready') },
    },
  },
  '/readyz': {
    get: {
      operationId: 'readyz',
      summary: 'Whether the node accepts commands.',
      tags: ['health'],
      responses: { 200: { description: 'The node accepts commands.' }, ...problemResponses('not-ready', 'stopping') },
    },
  },
  '/metrics': {
    get: {
      operationId: 'metrics',
      summary: 'Metrics for Prometheus.',
      tags: ['health'],
      responses: { 200: { description: 'Text exposition format.', content: { 'text/plain': { schema: { type: 'string' } } } } },
    },
  },
}

/** Removes the health and metrics routes, for a server that serves them on another port. */
export function withoutHealth(text: string): string {
  const document = JSON.parse(text) as { readonly paths: object }
  const paths = Object.entries(document.paths).filter(([path]) => !Object.hasOwn(healthRoutes, path))
  return JSON.stringify({ ...document, paths: Object.fromEntries(paths) })
}

export interface DescribedApp {
  readonly name: string
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly queries: ReadonlyMap<string, AnyQuery>
  readonly identify: Pick<IdentifyOptions, 'headers'> | null
}

/** All paths are relative to `prefix`. */
export function describeApp(app: DescribedApp, prefix: string): JsonSchema {
  const commands = [...app.commands.values()].filter((command) => !isInternal(command))
  const queries = publicQueriesOf(app.queries)
  const routeSecurity = routeSecurityOf(app)
  const inputs = [
    ...commands.map((command) => ({ name: command.name, schema: command.options.input })),
    ...queries.map((query) => ({ name: query.name, schema: query.definition.input })),
  ]
  return {
    openapi: '3.1.0',
    info: {
      title: app.name,
      version: '1',
      description:
        'Every accepted write is applied once, in order per key, in all of its databases or in none. Errors are problem details (RFC 9457) with a stable `code`.',
    },
    servers: [{ url: prefix === '' ? '/' : prefix }],
    tags: [{ name: 'commands' }, { name: 'queries' }, { name: 'outcomes' }, { name: 'health' }],
    paths: {
      ...Object.fromEntries(commands.map((command) => [`/commands/${command.name}`, commandPath(command, routeSecurity)])),
      ...Object.fromEntries(queries.map((query) => [`/queries/${query.name}`, queryPath(query, routeSecurity)])),
      '/outcomes/{command}/{id}': outcomePath(routeSecurity),
      ...healthRoutes,
    },
    components: {
      schemas: {
        ...schemas,
        ...Object.fromEntries(
          inputs.map(({ name, schema }) => [`${name}.input`, rebaseRefs(inputSchema(schema), `#/components/schemas/${name}.input`)]),
        ),
        ...Object.fromEntries(commands.map((command) => [`${command.name}.line`, lineSchema(command)])),
      },
      parameters,
      headers: responseHeaders,
      responses: responses.shared,
      ...(app.identify === null
        ? {}
        : { securitySchemes: Object.fromEntries(app.identify.headers.map((name) => [name, { type: 'apiKey', in: 'header', name }])) }),
    },
  }
}
