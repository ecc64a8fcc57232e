// Random extensions. Names and policies come from small sets, so that they often match.

package main

import (
	"encoding/asn1"
	"net"
	"net/netip"
	"slices"
)

const (
	emailTag byte = 0x81
	dnsTag   byte = 0x82
	uriTag   byte = 0x86
	ipTag    byte = 0x87

	defaultHost = "a.example.com"
)

var nameTags = []byte{emailTag, dnsTag, uriTag, ipTag}

func (g *generator) extensions(subject, issuer entity) []byte {
	var all [][]byte
	add := func(id, value []byte) {
		critical := when(g.varies(otherExtensions) && g.oneIn(2), derTrue)
		all = append(all, sequence(id, critical, element(asn1.TagOctetString, value)))
	}
	standard := func(arc int, value []byte) { add(oid(2, 5, 29, arc), value) }
	// Extensions that do not restrict the chain are still targets for damage.
	addsExtra := func() bool { return g.varies(otherExtensions) || g.varies(encoding) }

	if subject.isCA != (g.varies(basicConstraints) && g.oneIn(2)) {
		limit := when(g.oftenVaries(basicConstraints) || addsExtra(), integer(g.count()+g.IntN(2)))
		standard(19, sequence(when(!g.varies(basicConstraints), derTrue), limit))
	}
	if g.oftenVaries(keyUsage) || addsExtra() {
		usage := pick(g, "\x01\x06", "\x02\x04", "\x02\x84", "\x00\xff", "\x07\x04\x80")
		if g.varies(keyUsage) {
			usage = pick(g, "\x00", "\x00\x00", "\x07\x80", "\x07\x00\x80", "\x06\x00\x40", "\x03\x04")
		}
		standard(15, text(asn1.TagBitString, usage))
	}
	if g.oftenVaries(extendedKeyUsage) || addsExtra() {
		standard(37, sequence(g.several(g.purpose)))
	}
	if !subject.isCA && !g.oneIn(20) || g.varies(nameConstraints) {
		names := when(!g.oftenVaries(alternativeNames), text(dnsTag, defaultHost))
		if names == nil || g.focus[nameConstraints] || addsExtra() {
			names = append(names, g.several(g.alternativeName)...)
		}
		standard(17, sequence(names))
	}
	if g.oftenVaries(nameConstraints) && g.oneIn(2) {
		permitted, excluded := element(0xa0, g.subtrees()), element(0xa1, g.subtrees())
		standard(30, sequence(pick(g, permitted, excluded, slices.Concat(permitted, excluded))))
	}
	if g.focus[policies] && !g.oneIn(10) || addsExtra() {
		var list []byte
		for _, number := range g.Perm(4)[:1+g.IntN(3)] {
			list = append(list, sequence(policy(number))...)
		}
		standard(32, sequence(list, when(g.oneIn(100), list)))
	}
	if g.varies(policies) {
		mapping := func() []byte { return sequence(policy(g.IntN(10)), policy(g.IntN(10))) }
		standard(33, sequence(g.several(mapping)))
	}
	if g.oftenVaries(policies) {
		limit := func(tag byte) []byte { return when(g.oneIn(2), []byte{tag, 1, byte(g.count())}) }
		standard(36, sequence(limit(0x80), limit(0x81)))
	}
	if g.varies(policies) {
		standard(54, integer(g.count()))
	}
	if g.oneIn(3) {
		standard(14, text(asn1.TagOctetString, pick(g, subject.keyID, subject.keyID, "1")))
	}
	if g.oneIn(3) {
		standard(35, sequence(text(0x80, pick(g, issuer.keyID, issuer.keyID, "1"))))
	}
	location := text(uriTag, "a:b")
	if addsExtra() {
		point := element(0xa0, location)
		if g.oneIn(20) {
			point = element(0xa1) // A name relative to the issuer.
		}
		standard(31, sequence(sequence(element(0xa0, point))))
	}
	if addsExtra() {
		access := sequence(oid(1, 3, 6, 1, 5, 5, 7, 48, 1), location)
		add(oid(1, 3, 6, 1, 5, 5, 7, 1, 1), sequence(access))
	}
	if addsExtra() {
		// Go refuses an arc of more than 31 bits.
		add(pick(g, oid(2, 5, 29, 18), oid(1, 2, 3), oid(2, 25, 1<<31-g.IntN(8))), derNull)
	}
	if len(all) > 0 && g.varies(otherExtensions) && g.oneIn(5) {
		all = append(all, pick(g, all...))
	}
	g.mayDamage(all)
	return sequence(all...)
}

// count returns a number of certificates.
func (g *generator) count() int {
	if g.oneIn(30) {
		return -1
	}
	return g.IntN(3)
}

func (g *generator) purpose() []byte {
	if g.oneIn(4) {
		anyPurpose, serverGatedCrypto := oid(2, 5, 29, 37, 0), oid(2, 16, 840, 1, 113730, 4, 1)
		return pick(g, anyPurpose, anyPurpose, serverGatedCrypto, oid(1, 2, 3))
	}
	return oid(1, 3, 6, 1, 5, 5, 7, 3, pick(g, 1, 1, 2, 2, 3))
}

// policy returns anyPolicy for 0, and otherwise one of three policies.
func policy(number int) []byte {
	if number == 0 {
		return oid(2, 5, 29, 32, 0)
	}
	return oid(2, 25, 1<<(20*(number%3)))
}

// usually returns the first text, and sometimes one of the others.
func (g *generator) usually(common string, rare ...string) string {
	if g.oneIn(10) {
		return pick(g, rare...)
	}
	return common
}

func (g *generator) domain() string {
	return pick(g, "", "a.", "a.", "b.", "b.a.") +
		g.usually("example.com", "EXAMPLE.com", "anexample.com", "example.org", "com")
}

func (g *generator) host() string {
	name := g.domain()
	return g.usually(pick(g, name, name, "*.example.com"), "", "*", "*."+name, "*"+name, "a.*.com",
		"."+name, name+".", "a.."+name, "_"+name, "-"+name, "a "+name, "é"+name, "10.0.0.1")
}

func (g *generator) address() netip.Addr {
	return netip.MustParseAddr(
		pick(g, "10.0.0.1", "10.0.1.1", "192.0.2.1", "2001:db8::1", "::1", "::ffff:10.0.0.1"))
}

func (g *generator) mailbox() string {
	user := g.usually("u", "U", "u.v", "u..v", ".u", "", `"u"`, `"u v"`, `"u`, `\u`, "u@v", "u v")
	return user + g.usually("@", "", "@") + g.host()
}

func (g *generator) uri() string {
	return g.usually("spiffe://", "https://", "//", "///", "urn:", "urn:a://", "/a://", "://", "1://", "") +
		g.usually("", "u@", "u:p@", "u v@", "%zz@", "%41@", "u@v@") +
		g.usually(g.host(), "[::1]", "[::1%25a]", "[10.0.0.1]", "[::1", "a[", "%61.com", "%25.com", "a^b") +
		g.usually("", ":80", ":80", ":", ":x", ":1:2") +
		g.usually("/a", "", "/%41", "/%4", "?%", "#%", "#a", "/a b", "/\t")
}

func (g *generator) serverName() string {
	name := defaultHost
	if g.oftenVaries(alternativeNames) {
		name = pick(g, g.domain(), g.domain(), g.domain()+".", g.address().String())
	}
	return pick(g, name, "-")
}

func (g *generator) nameType() byte {
	if g.oneIn(6) {
		const directoryTag = 0xa4
		return pick(g, emailTag, dnsTag, uriTag, ipTag, directoryTag)
	}
	return g.nameTag
}

func (g *generator) alternativeName() []byte {
	switch tag := g.nameType(); tag {
	case emailTag:
		return text(tag, g.mailbox())
	case uriTag:
		return text(tag, g.uri())
	case ipTag:
		return element(tag, g.address().AsSlice())
	default:
		return text(tag, g.host())
	}
}

func (g *generator) subtrees() []byte {
	network := func(cidr string) []byte {
		prefix := netip.MustParsePrefix(cidr)
		mask := net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen())
		return sequence(element(ipTag, prefix.Addr().AsSlice(), mask))
	}
	if g.nameTag == ipTag && g.oneIn(5) {
		// Go's binary search misses matches in a list that has one of these and other networks.
		return network(pick(g, "10.0.0.9/24", "::ffff:10.0.0.0/104"))
	}
	return g.several(func() []byte {
		switch tag := g.nameType(); {
		case tag == ipTag:
			return network(pick(g, "0.0.0.0/0", "10.0.0.0/8", "10.0.0.0/24", "10.0.1.1/32", "::/0",
				"2001:db8::/33"))
		case tag == emailTag && g.oneIn(2):
			return sequence(text(tag, g.mailbox()))
		default:
			domain := pick(g, "", "", ".") + pick(g, g.domain(), g.domain(), "example.com")
			return sequence(text(tag, g.usually(domain, "", ".", g.host(), g.host())))
		}
	})
}
