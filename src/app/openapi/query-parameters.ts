/** Describes the URL parameters of a query in OpenAPI. The description must match how `edge/routes/query-input.ts` parses them. */
import { fieldOf } from '../../std/errors/thrown-values.ts'

const asJson = (schema: unknown) => ({ content: { 'application/json': { schema } } })

/** Returns the OpenAPI parameter objects of a query. `schema` is the JSON Schema of the query's input. */
export function queryParameters(schema: Readonly<Record<string, unknown>>): object[] {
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
