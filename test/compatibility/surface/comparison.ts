/**
 * Compares a released type with the current type, and reports the changes that would break a user's program.
 *
 * An assignability check is not enough. It misses a removed option, treats method parameters as bivariant, and rejects
 * two copies of a class that has private members. So both types are traversed together, while tracking the flow, which
 * is the direction in which values are passed:
 *
 *   out   the user receives the value: it may gain members and become narrower
 *   in    the user provides the value: it may gain optional members and become wider
 *
 * The arguments of a function have the opposite flow to the function. No member may be removed, in either flow. Two
 * kinds of additions are allowed, although a compiler could reject them:
 * - A new name in a union of string literals, such as an error code or a state.
 * - A new member of a handle. A handle is an object with methods that the package creates and later accepts as an
 *   argument.
 *
 * Each breaking change is reported once, under the name of the nearest declaration in the release. The exception "type
 * A.b: has changed within" covers all breaking changes that are reached through A.b.
 */
import ts from 'typescript'
import { isForeign, isPrivate } from './declarations.ts'

export type Flow = 'in' | 'out'

const oppositeFlow = (flow: Flow): Flow => (flow === 'in' ? 'out' : 'in')
/**
 * The maximum number of times that a type is expanded inside itself. A generic type can expand forever, and deeper
 * levels reveal no new differences.
 */
const unfoldingsMax = 3
const textLengthMax = 80

const { TypeFlags, ObjectFlags, SymbolFlags } = ts
const absent = TypeFlags.Undefined | TypeFlags.Void
const objectFlags = (type: ts.Type): number => (type.flags & TypeFlags.Object ? (type as ts.ObjectType).objectFlags : 0)
const isObject = (type: ts.Type): boolean =>
  type.isIntersection() ? type.types.some(isObject) : (type.flags & (TypeFlags.Object | TypeFlags.NonPrimitive)) !== 0
const targetOf = (type: ts.Type): ts.Type | null => (objectFlags(type) & ObjectFlags.Reference ? (type as ts.TypeReference).target : null)
const plain = (type: ts.Type): ts.Type => (type.flags & TypeFlags.Substitution ? (type as ts.SubstitutionType).baseType : type)
const isParameter = (type: ts.Type): boolean => (type.flags & TypeFlags.TypeParameter) !== 0
const isOptional = (symbol: ts.Symbol): boolean => (symbol.flags & SymbolFlags.Optional) !== 0
const isForeignSymbol = (symbol: ts.Symbol | undefined): boolean => symbol?.declarations?.some(isForeign) === true
const membersOf = (type: ts.Type): readonly ts.Type[] => (type.isUnion() ? type.types : type.flags & TypeFlags.Never ? [] : [type])

export class Comparison {
  /** For each declaration of the release, the directions in which its values are passed: `out` to the user, or `in` from the user. */
  readonly flows = new Map<ts.Symbol, Set<Flow>>()
  /** Maps each type that a function of the release returns to the types that such functions return in the current code. */
  readonly #made = new Map<ts.Symbol, Set<ts.Type>>()
  readonly #checker: ts.TypeChecker
  readonly #before: Comparison | null
  readonly #excused: readonly string[]
  readonly #declared: ReadonlySet<ts.Symbol>
  readonly #aliases = new Map<ts.Type, ts.Symbol>()
  readonly #parameters = new Map<ts.Symbol, ts.Symbol>()
  readonly #known = new Map<ts.Type, Map<ts.Type, Map<string, string[]>>>()
  readonly #path: ts.Symbol[] = []

  /**
   * `declared` lists all declarations of the release. `before` is an earlier pass over the same types. That pass found
   * the handles, which are objects that the package creates and later accepts as arguments.
   */
  constructor(checker: ts.TypeChecker, declared: readonly ts.Symbol[], excused: readonly string[], before: Comparison | null) {
    this.#excused = excused
    this.#checker = checker
    this.#before = before
    this.#declared = new Set(declared)
    for (const symbol of declared.filter(({ flags }) => flags & SymbolFlags.TypeAlias)) {
      const type = checker.getDeclaredTypeOfSymbol(symbol)
      // Record the alias of each union, because a union that results from `keyof` has no `aliasSymbol`.
      if (type.isUnion() && !(type.flags & TypeFlags.Boolean)) this.#aliases.set(type, symbol)
    }
  }

  /** Compares two types that a user can refer to by name, including their type parameters. */
  ofDeclared(old: ts.Symbol, now: ts.Symbol, flow: Flow): string[] {
    const [olds = [], nows = []] = [old, now].map((symbol) =>
      ts
        .getEffectiveTypeParameterDeclarations(
          symbol.declarations?.find((node) => !ts.isVariableDeclaration(node)) as ts.InterfaceDeclaration,
        )
        .map((node) => this.#checker.getTypeAtLocation(node)),
    )
    const needed = (list: ts.Type[]): number => list.filter((each) => each.getDefault() === undefined).length
    return [
      ...(needed(nows) > needed(olds) ? [`type ${old.name}: needs ${needed(nows)} type arguments now`] : []),
      ...this.#typeParameters(olds, nows, 'in', old.name),
      ...this.of(this.#checker.getDeclaredTypeOfSymbol(old), this.#checker.getDeclaredTypeOfSymbol(now), flow, old.name),
    ]
  }

  of(old: ts.Type, now: ts.Type, flow: Flow, place: string): string[] {
    // Unwrap `NoInfer` and similar types, because they only guide the compiler's inference.
    if ((old.flags | now.flags) & TypeFlags.Substitution) return this.of(plain(old), plain(now), flow, place)
    const symbol = this.#declarationOf(old)
    if (symbol !== undefined) this.flows.set(symbol, (this.flows.get(symbol) ?? new Set<Flow>()).add(flow))
    if (old === now) return []
    const [source, target] = flow === 'out' ? [now, old] : [old, now]
    if (target.flags & (TypeFlags.Any | TypeFlags.Unknown) || source.flags & TypeFlags.Never || now.flags & TypeFlags.Any) return []
    if (symbol === undefined) return this.#compareMemoized(old, now, flow, place)
    if (this.#path.filter((each) => each === symbol).length >= unfoldingsMax) return []
    this.#path.push(symbol)
    // If the kind of value has changed, for example from an object to an array, report the change where the type is used, and not
    // at its declaration.
    const sorts = membersOf(old).map((type) => this.#sortOf(type))
    const isSameSort = membersOf(now).every((type) => sorts.includes(this.#sortOf(type)))
    const found = this.#compareMemoized(old, now, flow, isSameSort ? symbol.name : place)
    this.#path.pop()
    return found
  }

  /** Picks the breaks of the closest candidate. Excused breaks do not count, or an unrelated candidate could seem closer. */
  #fewest(lists: readonly string[][]): string[] {
    const count = (breaks: string[]): number => breaks.filter((each) => !this.#excused.includes(each)).length
    return lists.reduce((best, each) => ((count(each) - count(best) || each.length - best.length) < 0 ? each : best))
  }

  #sortOf(type: ts.Type): string {
    if (!isObject(type)) return this.#text(this.#checker.getBaseTypeOfLiteralType(type))
    if (this.#checker.isArrayLikeType(type)) return 'list'
    return type.getCallSignatures().length > 0 ? 'function' : type.getProperty('then') === undefined ? 'object' : 'promise'
  }

  #declarationOf(type: ts.Type): ts.Symbol | undefined {
    return [type.aliasSymbol, this.#aliases.get(type), type.getSymbol()].find((each) => each !== undefined && this.#declared.has(each))
  }

  /**
   * Compares two types and caches the result. If the same pair occurs again inside its own comparison, the inner pair
   * counts as compatible.
   */
  #compareMemoized(old: ts.Type, now: ts.Type, flow: Flow, place: string): string[] {
    const byNow = this.#known.get(old) ?? new Map<ts.Type, Map<string, string[]>>()
    const byPlace = byNow.get(now) ?? new Map<string, string[]>()
    this.#known.set(old, byNow.set(now, byPlace))
    const key = isForeignSymbol(old.getSymbol()) && targetOf(old) !== targetOf(now) ? flow : `${flow} ${place}`
    if (!byPlace.has(key)) byPlace.set(key, []).set(key, [...new Set(this.#compare(old, now, flow, place))])
    return byPlace.get(key) ?? []
  }

  #compare(old: ts.Type, now: ts.Type, flow: Flow, place: string): string[] {
    const checker = this.#checker
    if (isParameter(old) && isParameter(now))
      return (this.#parameters.get(old.symbol) ?? now.symbol) === now.symbol || ![...this.#parameters.values()].includes(now.symbol)
        ? []
        : this.#changed(old, now, place)
    if (old.isUnion() || now.isUnion()) return this.#unions(old, now, flow, place)
    // The old type has become a type parameter. As an input, the parameter accepts everything that its constraint allows. As an
    // output, an existing program receives the parameter's default type.
    if (isParameter(now))
      return this.of(old, (flow === 'out' ? now.getDefault() : undefined) ?? now.getConstraint() ?? checker.getUnknownType(), flow, place)
    if (isParameter(old) && flow === 'in') return this.of(old.getConstraint() ?? checker.getUnknownType(), now, flow, place)
    const [olds, nows] = [this.#operands(old), this.#operands(now)]
    if (olds !== null && nows !== null && old.flags === now.flags && olds.length === nows.length)
      return olds.flatMap((each, at) => this.of(each, nows[at] as ts.Type, flow, place))
    // A value that the user receives may gain members, so its type may become an intersection of the old type with other types.
    const matchingPart =
      flow === 'out' && nows !== null && now.isIntersection() ? now.types.find(({ flags }) => flags === old.flags) : undefined
    if (matchingPart !== undefined) return this.of(old, matchingPart, flow, place)
    const [source, target] = flow === 'out' ? [now, old] : [old, now]
    if (olds !== null || nows !== null || !isObject(old) || !isObject(now))
      return checker.isTypeAssignableTo(source, target) ? [] : this.#changed(old, now, place)
    const isList = checker.isArrayType(old) && checker.isArrayType(now)
    if (isList && source.symbol.name === 'ReadonlyArray' && target.symbol.name === 'Array') return this.#changed(old, now, place)
    if (isList || (targetOf(old) !== null && targetOf(old) === targetOf(now))) {
      const [oldArguments = [], nowArguments = []] = [old, now].map((type) => checker.getTypeArguments(type as ts.TypeReference))
      return oldArguments.flatMap((each, at) => this.of(each, nowArguments[at] ?? each, flow, isList ? `${place}[]` : place))
    }
    if ([old, now].some((type) => targetOf(type) !== null && (isForeignSymbol(type.getSymbol()) || checker.isTupleType(type))))
      return checker.isTypeAssignableTo(source, target) ? [] : this.#changed(old, now, place)
    return flow === 'in' && this.#isHandle(old, now) ? [] : this.#objects(old, now, flow, place)
  }

  /**
   * Returns the operands of a type that is computed from a type parameter and has no members yet, such as `T[K]`.
   * Returns null for any other type.
   */
  #operands(type: ts.Type): readonly ts.Type[] | null {
    const at = (...nodes: (ts.TypeNode | undefined)[]): ts.Type[] =>
      nodes.flatMap((node) => (node ? this.#checker.getTypeFromTypeNode(node) : []))
    if (type.flags & TypeFlags.Conditional) {
      const { checkType, extendsType, root } = type as ts.ConditionalType
      return [checkType, extendsType, ...at(root.node.trueType, root.node.falseType)]
    }
    if (type.flags & TypeFlags.IndexedAccess) return [(type as ts.IndexedAccessType).objectType, (type as ts.IndexedAccessType).indexType]
    if (type.flags & TypeFlags.StringMapping) return [(type as ts.StringMappingType).type]
    if (type.flags & TypeFlags.TemplateLiteral) {
      const { texts, types } = type as ts.TemplateLiteralType
      return types.some((each) => isParameter(each)) ? [...types, this.#checker.getStringLiteralType(texts.join('…'))] : null
    }
    if (type.isIndexType()) return [type.type]
    if (type.isIntersection() && type.types.map(plain).some((each) => isParameter(each) || this.#operands(each) !== null)) return type.types
    if (!(objectFlags(type) & ObjectFlags.Mapped) || type.getProperties().length + this.#checker.getIndexInfosOfType(type).length > 0)
      return null
    const node = type.symbol.declarations?.[0] as ts.MappedTypeNode
    return isForeign(node) ? (type.aliasTypeArguments ?? []) : at(node.typeParameter.constraint, node.nameType, node.type)
  }

  /**
   * Compares union types. Each member of the union that provides the value must be accepted by some member of the union
   * that receives the value.
   */
  #unions(old: ts.Type, now: ts.Type, flow: Flow, place: string): string[] {
    const [oldRest, nowRest] = [old, now].map((type) => this.#checker.getNonNullableType(type)) as [ts.Type, ts.Type]
    const [sources, targets] = flow === 'out' ? [membersOf(now), membersOf(old)] : [membersOf(old), membersOf(now)]
    const mismatch = (type: ts.Type): string[] => [`type ${place}: ${flow === 'out' ? 'can be' : 'no longer takes'} ${this.#text(type)}`]
    const isEmpty = (type: ts.Type): boolean => (type.flags & (TypeFlags.Null | absent)) !== 0
    if (oldRest !== old && oldRest.isUnion() && this.#declarationOf(oldRest) !== undefined) {
      const lost = sources.filter((type) => isEmpty(type) && !targets.some((other) => this.#checker.isTypeAssignableTo(type, other)))
      return [...lost.flatMap(mismatch), ...this.of(oldRest, nowRest, flow, place)]
    }
    const names = membersOf(old).filter((type) => type.isStringLiteral())
    const lost = names.filter((name) => !membersOf(now).some((type) => this.#checker.isTypeAssignableTo(name, type)))
    const found = sources.flatMap((type) => {
      if (targets.includes(type) || (type.isStringLiteral() && (flow === 'in' || names.length > 1))) return []
      const breaksWith = (other: ts.Type): string[] =>
        flow === 'out' ? this.of(other, type, flow, place) : this.of(type, other, flow, place)
      const hasSameName = (other: ts.Type): boolean => other.getSymbol()?.name === type.getSymbol()?.name
      // Compare members with the same name first. A comparison with an unrelated member would record directions in `flows` in
      // which no value is really passed.
      if (targets.some((other) => hasSameName(other) && breaksWith(other).length === 0)) return []
      const candidates = targets.map((other) => ({ other, breaks: breaksWith(other) }))
      if (candidates.some(({ breaks }) => breaks.length === 0)) return []
      const isLone = !isEmpty(type) && !oldRest.isUnion() && !nowRest.isUnion()
      const similar = candidates.filter(({ other }) => (isLone ? !isEmpty(other) : this.#areSimilar(type, other)))
      const sameNamed = similar.filter(({ other }) => hasSameName(other))
      return similar.length === 0 ? mismatch(type) : this.#fewest((sameNamed.length > 0 ? sameNamed : similar).map(({ breaks }) => breaks))
    })
    // Report removed string literals, because a program that compares a value with a removed literal no longer compiles.
    return [...found, ...lost.map((name) => `type ${place}: no longer has ${this.#text(name)}`)]
  }

  /**
   * Returns true if two union members represent the same variant: they are objects of the same kind, and no literal
   * property distinguishes them.
   */
  #areSimilar(one: ts.Type, other: ts.Type): boolean {
    const checker = this.#checker
    if (!isObject(one) || this.#sortOf(one) !== this.#sortOf(other)) return false
    return one.getProperties().every((property) => {
      const tags = [property, other.getProperty(property.name)].map((each) => each && checker.getTypeOfSymbol(each))
      return !tags.every((tag) => tag !== undefined && tag.flags & TypeFlags.Literal) || this.#text(tags[0]!) === this.#text(tags[1]!)
    })
  }

  #isHandle(old: ts.Type, now: ts.Type): boolean {
    const made = this.#before === null ? undefined : this.#before.#made.get(old.getSymbol() as ts.Symbol)
    if (made === undefined || !old.getProperties().some((each) => this.#checker.getTypeOfSymbol(each).getCallSignatures().length > 0))
      return false
    return [...made].some((type) => type.getSymbol() === now.getSymbol() || this.#checker.isTypeAssignableTo(type, now))
  }

  #objects(old: ts.Type, now: ts.Type, flow: Flow, place: string): string[] {
    const checker = this.#checker
    const [olds, nows] = [this.#properties(old), this.#properties(now)]
    const found: string[] = []
    for (const [name, was] of olds) {
      const is = nows.get(name)
      const owner = was.declarations?.[0]?.parent
      // Report a change to an inherited member only once, under the type that declares the member.
      const isDeclared = owner !== undefined && (ts.isInterfaceDeclaration(owner) || ts.isClassDeclaration(owner)) && !isForeign(owner)
      const member = `${isDeclared && old.isClassOrInterface() ? owner.name?.text : place}.${name}`
      const type = is === undefined ? now.getStringIndexType() : checker.getTypeOfSymbol(is)
      if (type === undefined) found.push(`type ${member}: is missing`)
      else if (is !== undefined && isOptional(was) !== isOptional(is) && isOptional(is) === (flow === 'out'))
        found.push(`type ${member}: ${flow === 'out' ? 'may be absent' : 'is required'} now`)
      else {
        const within = this.of(checker.getTypeOfSymbol(was), type, flow, member)
        const whole = `type ${member}: has changed within`
        found.push(...(within.length > 0 && this.#excused.includes(whole) ? [whole] : within))
      }
    }
    if (flow === 'in') {
      for (const [name, is] of nows) if (!olds.has(name) && !isOptional(is)) found.push(`type ${place}.${name}: is new and required`)
    }
    for (const { keyType, type } of checker.getIndexInfosOfType(old)) {
      const is = checker.getIndexInfosOfType(now).find((info) => checker.isTypeAssignableTo(keyType, info.keyType))
      found.push(
        ...(is ? this.of(type, is.type, flow, `${place}[]`) : [`type ${place}: no longer has any ${this.#text(keyType)} as a key`]),
      )
    }
    for (const kind of [ts.SignatureKind.Call, ts.SignatureKind.Construct]) {
      const [was = [], is = []] = [old, now].map((type) =>
        checker.getSignaturesOfType(type, kind).filter(({ declaration }) => declaration === undefined || !isPrivate(declaration)),
      )
      for (const signature of was) {
        if (is.length === 0) found.push(`type ${place}: can no longer be ${kind === ts.SignatureKind.Call ? 'called' : 'constructed'}`)
        else found.push(...this.#overload(signature, is, was.length, flow, place))
      }
    }
    return found
  }

  /**
   * Returns the public members by name. For a member whose key is a symbol, the compiler's name includes a number that
   * differs between copies of the type, so that number is removed.
   */
  #properties(type: ts.Type): Map<string, ts.Symbol> {
    const open = type.getProperties().filter((each) => each.name !== 'prototype' && each.declarations?.some(isPrivate) !== true)
    return new Map(open.map((each) => [each.name.replace(/^__@([^$]+)(?:\$\d+)?@\d+$/, '[$1]'), each]))
  }

  #overload(old: ts.Signature, nows: readonly ts.Signature[], overloads: number, flow: Flow, place: string): string[] {
    const isOwn = (found: string): boolean => found.startsWith(`type ${place}(`) || found.startsWith(`type ${place}<`)
    const candidates = nows.map((now) => this.#signatures(old, now, flow, place))
    // A signature still counts as the same overload if its only breaking changes are inside the named types that it refers to.
    const same = candidates.filter((found) => !found.some(isOwn))
    if (same.length > 0 || overloads === 1) return this.#fewest(same.length > 0 ? same : candidates)
    const parameters = old.parameters.map((each) => `${each.name}: ${this.#text(this.#checker.getTypeOfSymbol(each))}`)
    return [`type ${place}: lacks the overload (${parameters.join(', ')})`]
  }

  #signatures(old: ts.Signature, now: ts.Signature, flow: Flow, place: string): string[] {
    const checker = this.#checker
    const found = this.#typeParameters(old.typeParameters ?? [], now.typeParameters ?? [], oppositeFlow(flow), place)
    const nodeOf = (symbol: ts.Symbol | undefined) => symbol?.valueDeclaration as ts.ParameterDeclaration | undefined
    const isRest = (symbol: ts.Symbol | undefined): boolean => nodeOf(symbol)?.dotDotDotToken !== undefined
    const isNeeded = (symbol: ts.Symbol | undefined): boolean => symbol !== undefined && !isRest(symbol) && !nodeOf(symbol)?.questionToken
    for (let at = 0; at < Math.max(old.parameters.length, now.parameters.length); at++) {
      const [was, is] = [old, now].map(({ parameters }) => parameters[at] ?? (isRest(parameters.at(-1)) ? parameters.at(-1) : undefined))
      const argument = `${place}(${(was ?? is)?.name})`
      if (flow === 'out' && isNeeded(is) && !isNeeded(was)) found.push(`type ${argument}: is required now`)
      else if (was !== undefined && is === undefined) found.push(`type ${argument}: is missing`)
      else if (was !== undefined && is !== undefined) {
        const typeOf = (signature: ts.Signature, symbol: ts.Symbol): ts.Type =>
          isRest(was) === isRest(is) ? checker.getTypeOfSymbol(symbol) : signature.getTypeParameterAtPosition(at)
        found.push(...this.of(typeOf(old, was), typeOf(now, is), oppositeFlow(flow), argument))
      }
    }
    const [was, is] = [old.getReturnType(), now.getReturnType()]
    const [wasAwaited = was, isAwaited = is] = [was, is].map((type) => (type.getProperty('then') ? checker.getAwaitedType(type) : type))
    const symbol = wasAwaited.getSymbol()
    if (flow === 'out' && symbol !== undefined) this.#made.set(symbol, (this.#made.get(symbol) ?? new Set<ts.Type>()).add(isAwaited))
    if (checker.getTypePredicateOfSignature(old) && !checker.getTypePredicateOfSignature(now) && flow === 'out')
      found.push(`type ${place}(): no longer narrows its argument`)
    // Skip the return type if the receiver expects void, because the result is never read. This holds only if both versions are
    // asynchronous, or both are synchronous.
    const isUnread = (flow === 'out' ? wasAwaited : isAwaited).flags & TypeFlags.Void && (was === wasAwaited) === (is === isAwaited)
    return isUnread ? found : [...found, ...this.of(was, is, flow, `${place}()`)]
  }

  #typeParameters(olds: readonly ts.Type[], nows: readonly ts.Type[], flow: Flow, place: string): string[] {
    for (const [at, old] of olds.entries()) if (nows[at] !== undefined) this.#parameters.set(old.symbol, nows[at].symbol)
    const unknown = this.#checker.getUnknownType()
    return olds.flatMap((old, at) => {
      const parameter = `${place}<${old.symbol.name}>`
      if (nows[at] === undefined) return flow === 'in' ? [`type ${parameter}: is missing`] : []
      return this.of(old.getConstraint() ?? unknown, nows[at].getConstraint() ?? unknown, flow, parameter)
    })
  }

  #changed(old: ts.Type, now: ts.Type, place: string): string[] {
    return [`type ${place}: was ${this.#text(old)}, is ${this.#text(now)}`]
  }

  #text(type: ts.Type): string {
    const text = this.#checker.typeToString(type)
    return text.length > textLengthMax ? `${text.slice(0, textLengthMax)}…` : text
  }
}
