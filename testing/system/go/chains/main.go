// Judges certificates by crypto/x509, as etcd does.
//
// Each line of the input is "SERVER OWN SENT TRUSTED": the name that is expected of a server, or "-" for a client, then
// certificates in hexadecimal DER, those of a list separated by commas, "-" for an empty one. Each line of the output is "ok"
// or the reason of the refusal.
//
// With -random, the program generates its input. Each line of the output is then the four fields,
// "intact" or "damaged", and the verdict at 2030-01-01T00:00:00Z.
package main

import (
	"bufio"
	"crypto/x509"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"
)

func certificates(list string) ([]*x509.Certificate, error) {
	var read []*x509.Certificate
	if list == "-" {
		return read, nil
	}
	for _, text := range strings.Split(list, ",") {
		der, err := hex.DecodeString(text)
		if err != nil {
			return nil, err
		}
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("malformed certificate: %w", err)
		}
		read = append(read, certificate)
	}
	return read, nil
}

func pool(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AddCert(certificate)
	}
	return pool
}

func judge(line string, now time.Time) error {
	fields := strings.Fields(line)
	var lists [3][]*x509.Certificate
	for i := range lists {
		read, err := certificates(fields[i+1])
		if err != nil {
			return err
		}
		lists[i] = read
	}
	options := x509.VerifyOptions{
		CurrentTime:   now,
		Intermediates: pool(lists[1]),
		Roots:         pool(lists[2]),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if fields[0] != "-" {
		options.DNSName = fields[0]
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	}
	_, err := lists[0][0].Verify(options)
	return err
}

func verdict(line string, now time.Time) string {
	if err := judge(line, now); err != nil {
		return strings.ReplaceAll(err.Error(), "\n", " ")
	}
	return "ok"
}

func main() {
	count := flag.Uint64("random", 0, "number of chains to generate")
	first := flag.Uint64("seed", 0, "seed of the first chain; each further chain has the next seed")
	flag.Parse()
	if *count > 0 {
		keys := newKeys()
		for i := range *count {
			line := randomChain(*first+i, keys)
			fmt.Println(line, verdict(line, verificationTime))
		}
		return
	}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		fmt.Println(verdict(lines.Text(), time.Now()))
	}
}
