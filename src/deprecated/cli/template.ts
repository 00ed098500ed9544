/**
 * Translates the deprecated input templates of `headrace load` into JavaScript expressions. A template is JSON whose
 * strings contain `{ … }` placeholders:
 *
 *   { "sku": "s{zipf(10)}", "buyer": "b{i % 1000}", "quantity": "{random(1, 5)}" }
 *
 * A string that consists of a single placeholder is replaced by the placeholder's value. `{{` and `}}` are literal
 * braces. The operator `/` rounds down.
 */

/**
 * Returns null if the text is not a template. A template is valid JSON in which every `{ … }` placeholder is a valid
 * expression, and at least one placeholder varies between requests. Any other JSON is a literal input.
 */
export function templateAsExpression(template: string): string | null {
  const sources: string[] = []
  const translate = (source: string): string => {
    sources.push(source)
    return expressionOf(source)
  }
  const textOf = (text: string): string => {
    const alone = /^\{([^{}]*)\}$/.exec(text)?.[1]
    if (alone !== undefined) return translate(alone)
    const pieces = text.split(/(\{\{|\}\}|\{[^{}]*\})/).map((piece, at) => {
      if (at % 2 === 0) return JSON.stringify(piece)
      return piece === '{{' || piece === '}}' ? JSON.stringify(piece[0]) : translate(piece.slice(1, -1))
    })
    return pieces.join(' + ')
  }
  const valueIn = (value: unknown): string => {
    if (typeof value === 'string') return textOf(value)
    if (Array.isArray(value)) return `[${value.map(valueIn).join(', ')}]`
    if (typeof value !== 'object' || value === null) return JSON.stringify(value)
    const members = Object.entries(value).map(([name, member]) => `${JSON.stringify(name)}: ${valueIn(member)}`)
    return `{ ${members.join(', ')} }`
  }
  try {
    const expression = valueIn(JSON.parse(template))
    return sources.some((source) => /\b(?:i|random|zipf|pick)\b/.test(source)) ? expression : null
  } catch {
    return null
  }
}

const calls: Readonly<Record<string, (values: readonly string[]) => string>> = {
  random: (values) => `random.between(${values.join(', ')})`,
  zipf: (values) => `random.zipf(${values.join(', ')})`,
  // Evaluate only the argument that `pick` selects. If the other arguments also consumed random numbers, a seed would generate
  // different inputs than in earlier releases.
  pick: (values) => `random.pick([${values.map((value) => `() => ${value}`).join(', ')}])()`,
}

/**
 * Throws a SyntaxError unless the placeholder is arithmetic on `i`, numbers, single-quoted strings and the functions in
 * `calls`.
 */
function expressionOf(source: string): string {
  const tokens: string[] = source.match(/\d+(?:\.\d+)?|'[^']*'|[A-Za-z]+|\S/g) ?? []
  const take = (...operators: string[]): string | undefined => (operators.includes(tokens[0] ?? '') ? tokens.shift() : undefined)
  const chain = (operators: string[], part: () => string): string => {
    let left = part()
    for (let operator = take(...operators); operator !== undefined; operator = take(...operators))
      left = `${operator === '/' ? 'Math.floor' : ''}(${left} ${operator} ${part()})`
    return left
  }
  const sum = (): string => chain(['+', '-'], () => chain(['*', '/', '%'], factor))
  const expectClosingParenthesis = (text: string): string => {
    if (take(')') === undefined) throw new SyntaxError(`')' is missing in {${source}}`)
    return text
  }
  function factor(): string {
    const token = tokens.shift() ?? ''
    if (token === '-') return `(-${factor()})`
    if (token === '(') return expectClosingParenthesis(sum())
    if (token === 'i') return token
    if (/^\d/.test(token)) return String(Number(token))
    if (/^'.*'$/s.test(token)) return JSON.stringify(token.slice(1, -1))
    const call = Object.hasOwn(calls, token) ? calls[token] : undefined
    if (call === undefined || take('(') === undefined) throw new SyntaxError(`{${source}} has '${token}' where a value is expected`)
    const values = [sum()]
    while (take(',') !== undefined) values.push(sum())
    return expectClosingParenthesis(call(values))
  }
  const expression = sum()
  if (tokens.length > 0) throw new SyntaxError(`{${source}} has '${tokens[0]}' where it should end`)
  return expression
}
