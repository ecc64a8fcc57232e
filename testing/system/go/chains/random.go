// Random chains. Each chain varies a few aspects often and the others rarely, so that the rules of
// one aspect interact and many chains are still valid.

package main

import (
	"crypto"
	"crypto/x509"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

var verificationTime = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

type aspect int

const (
	topology aspect = iota
	validity
	versions
	signatures
	basicConstraints
	keyUsage
	extendedKeyUsage
	alternativeNames
	nameConstraints
	policies
	otherExtensions
	encoding
	aspectCount
)

type generator struct {
	*rand.Rand
	keys  []crypto.Signer
	focus [aspectCount]bool
	// The type of most alternative names and name constraints in this chain.
	nameTag byte
	// Whether random bytes of a certificate were changed before it was signed.
	isDamaged bool
}

// An entity is the subject of one or more certificates.
type entity struct {
	name  []byte
	key   crypto.Signer
	keyID string
	isCA  bool
}

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func (g *generator) varies(a aspect) bool { return g.focus[a] && g.oneIn(5) || g.oneIn(1000) }

func (g *generator) oftenVaries(a aspect) bool { return g.focus[a] && !g.oneIn(3) || g.oneIn(100) }

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func when(condition bool, content []byte) []byte {
	if condition {
		return content
	}
	return nil
}

// several concatenates one to three items, or rarely none.
func (g *generator) several(item func() []byte) []byte {
	var items []byte
	for range pick(g, 1, 1, 2, 3) {
		items = append(items, item()...)
	}
	return when(!g.oneIn(30), items)
}

func randomChain(seed uint64, keys []crypto.Signer) string {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 1)), keys: keys}
	g.nameTag = pick(g, nameTags...)
	for range 1 + g.IntN(2) {
		g.focus[g.IntN(int(aspectCount))] = true
	}
	if g.oneIn(2) {
		// These have the most rules.
		g.focus[pick(g, nameConstraints, nameConstraints, policies, encoding)] = true
	}
	cas := []entity{g.entity(0, true)}
	trusted := []string{g.certificate(cas[0], cas[0])}
	var sent []string
	for depth := range pick(g, 0, 0, 1, 1, 1, 2, 2, 3, 5) {
		cas = append(cas, g.entity(depth+1, true))
		sent = append(sent, g.certificate(cas[depth+1], cas[depth]))
	}
	leaf, issuer := g.entity(len(cas), false), cas[len(cas)-1]
	if g.varies(topology) {
		issuer = pick(g, leaf, pick(g, cas...))
	}
	own := g.certificate(leaf, issuer)
	if g.oftenVaries(topology) || g.oneIn(10) {
		// Cross-signing with a second root, which also creates cycles.
		root := g.entity(len(cas)+1, true)
		cas = append(cas, root)
		trusted = append(trusted, g.certificate(root, root))
		for range 1 + g.IntN(4) {
			sent = append(sent, g.certificate(pick(g, cas...), pick(g, cas...)))
		}
	}
	all := slices.Concat([]string{own}, sent, trusted)
	fields := []string{g.serverName(), own, g.list(sent, all), g.list(trusted, all), "intact"}
	if g.isDamaged {
		fields[4] = "damaged"
	}
	return strings.Join(fields, " ")
}

// list shuffles the certificates. It may add one of the others, and drop one.
func (g *generator) list(certificates, others []string) string {
	if g.oftenVaries(topology) {
		certificates = append(certificates, pick(g, others...))
	}
	g.Shuffle(len(certificates), func(i, j int) {
		certificates[i], certificates[j] = certificates[j], certificates[i]
	})
	if len(certificates) > 0 && g.varies(topology) {
		certificates = certificates[1:]
	}
	if len(certificates) == 0 {
		return "-"
	}
	return strings.Join(certificates, ",")
}

func (g *generator) entity(number int, isCA bool) entity {
	keyID := fmt.Sprint(number)
	if g.varies(topology) || g.varies(policies) {
		// The issuer's name with another key, as after a key rotation.
		number--
	}
	tag := byte(asn1.TagUTF8String)
	if g.varies(versions) {
		tag = pick[byte](g, asn1.TagPrintableString, asn1.TagT61String, asn1.TagIA5String,
			asn1.TagBMPString, asn1.TagNumericString, asn1.TagGeneralString)
	}
	commonName := sequence(oid(2, 5, 4, 3), text(tag, fmt.Sprint("name ", number)))
	name := sequence(when(!g.varies(versions), element(0x31, commonName)))
	return entity{name: name, key: pick(g, g.keys...), keyID: keyID, isCA: isCA}
}

// certificate returns hexadecimal DER.
func (g *generator) certificate(subject, issuer entity) string {
	version, serial := 2, 1+g.IntN(1000)
	if g.varies(versions) {
		version, serial = pick(g, 0, 0, 1, 2, 3), pick(g, serial, serial, serial, 0, -1)
	}
	if g.varies(signatures) && g.oneIn(3) {
		issuer.key = pick(g, g.keys...)
	}
	algorithm, options := g.algorithm(issuer.key)
	fields := [][]byte{
		when(version != 0, element(0xa0, integer(version))),
		integer(serial),
		algorithm,
		issuer.name,
		sequence(g.time(-1), g.time(1)),
		subject.name,
		must(x509.MarshalPKIXPublicKey(subject.key.Public())),
		when(g.varies(versions), text(pick[byte](g, 0x81, 0x82), "\x00unique")),
		when(version == 2 || g.oneIn(3), element(0xa3, g.extensions(subject, issuer))),
	}
	g.mayDamage(fields)
	body := sequence(fields...)
	signature := sign(issuer.key, body, options)
	if g.varies(signatures) && g.oneIn(3) {
		signature[g.IntN(len(signature))] ^= 1
	}
	return hex.EncodeToString(sequence(body, fields[2], bitString(signature...)))
}

// mayDamage changes one byte in one of the parts, at most once per chain.
func (g *generator) mayDamage(parts [][]byte) {
	if g.isDamaged || len(parts) == 0 || !g.varies(encoding) {
		return
	}
	index := g.IntN(len(parts))
	part := slices.Clone(parts[index])
	if len(part) == 0 {
		return
	}
	at := g.IntN(min(len(part), pick(g, 4, 24, 24, len(part), len(part))))
	part[at] = pick(g, part[at]+1, part[at]-1, part[at]^1<<g.IntN(8), 0, 0x1f, 0x80, 0xff)
	parts[index], g.isDamaged = part, true
}

// time returns the start of the validity period for the direction -1, and its end for 1.
func (g *generator) time(direction time.Duration) []byte {
	const year = 365 * 24 * time.Hour
	distance, zone := year, time.UTC
	tag, layout := byte(asn1.TagUTCTime), "060102150405Z0700"
	if g.varies(validity) {
		distance = pick(g, 0, 0, time.Second, -time.Second, -year, 30*year, 70*year)
		zone = time.FixedZone("", pick(g, 0, 0, 0, 3600, -5400))
		layout = pick(g, layout, layout, layout, "0601021504Z0700", "060102150405")
	}
	if g.oneIn(3) {
		tag, layout = asn1.TagGeneralizedTime, "20"+layout
	}
	return text(tag, verificationTime.Add(direction*distance).In(zone).Format(layout))
}
